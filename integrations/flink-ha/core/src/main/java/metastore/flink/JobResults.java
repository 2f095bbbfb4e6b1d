package metastore.flink;

import java.io.IOException;
import java.util.Set;
import java.util.concurrent.Executor;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.highavailability.AbstractThreadsafeJobResultStore;
import org.apache.flink.runtime.highavailability.FileSystemJobResultStore;
import org.apache.flink.runtime.highavailability.JobResultEntry;
import org.apache.flink.runtime.highavailability.JobResultStoreOptions;
import org.apache.flink.runtime.jobmaster.JobResult;

/**
 * Keeps a job's result in the store until its cleanup is complete. If results are kept for good, it then moves to
 * Flink's own files, which do not fill the store and outlive the cluster's keys. The result of an application's
 * job stays in the store, because Flink lists only the jobs whose cleanup it repeats.
 */
final class JobResults extends AbstractThreadsafeJobResultStore {
    private final DirtyResults<JobResult> dirty;
    private final FileSystemJobResultStore files;
    private final boolean keepsResults;
    private final boolean staysDirty;

    @SuppressWarnings("deprecation") // Flink 2.3 deprecates the option, and still reads it.
    JobResults(Backend backend, Configuration configuration, Executor executor) throws IOException {
        super(executor);
        dirty = backend.results(backend.keys.jobResults());
        files = FileSystemJobResultStore.fromConfiguration(configuration, Runnable::run);
        keepsResults = !configuration.get(JobResultStoreOptions.DELETE_ON_COMMIT);
        staysDirty = configuration.get(Settings.RETAIN_RESULTS);
    }

    @Override
    protected void createDirtyResultInternal(JobResultEntry entry) throws IOException {
        dirty.add(entry.getJobId(), entry.getJobResult());
    }

    /** A crash can interrupt it after any step, and the next leader then repeats it. */
    @Override
    protected void markResultAsCleanInternal(JobID job) throws IOException {
        if (staysDirty) {
            return;
        }
        JobResult result = dirty.get(job);
        if (keepsResults && !files.hasCleanJobResultEntryInternal(job)) {
            if (!files.hasDirtyJobResultEntryInternal(job)) {
                files.createDirtyResultInternal(new JobResultEntry(result));
            }
            files.markResultAsCleanInternal(job);
        }
        dirty.remove(job);
    }

    @Override
    protected boolean hasDirtyJobResultEntryInternal(JobID job) throws IOException {
        return dirty.has(job);
    }

    @Override
    protected boolean hasCleanJobResultEntryInternal(JobID job) throws IOException {
        return files.hasCleanJobResultEntryInternal(job) && !dirty.has(job);
    }

    @Override
    protected Set<JobResult> getDirtyResultsInternal() throws IOException {
        return dirty.all();
    }
}
