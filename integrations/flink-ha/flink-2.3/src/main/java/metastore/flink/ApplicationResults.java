package metastore.flink;

import java.io.IOException;
import java.util.Set;
import java.util.concurrent.Executor;
import org.apache.flink.api.common.ApplicationID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.highavailability.AbstractThreadsafeApplicationResultStore;
import org.apache.flink.runtime.highavailability.ApplicationResult;
import org.apache.flink.runtime.highavailability.ApplicationResultEntry;
import org.apache.flink.runtime.highavailability.ApplicationResultStoreOptions;
import org.apache.flink.runtime.highavailability.FileSystemApplicationResultStore;

/** Does for applications what {@link JobResults} does for jobs. */
final class ApplicationResults extends AbstractThreadsafeApplicationResultStore {
    private final DirtyResults<ApplicationResult> dirty;
    private final FileSystemApplicationResultStore files;
    private final boolean keepsResults;
    private final boolean staysDirty;

    ApplicationResults(Backend backend, Configuration configuration, Executor executor) throws IOException {
        super(executor);
        dirty = backend.results(backend.keys.applicationResults());
        files = FileSystemApplicationResultStore.fromConfiguration(configuration, Runnable::run);
        keepsResults = !configuration.get(ApplicationResultStoreOptions.DELETE_ON_COMMIT);
        staysDirty = configuration.get(Settings.RETAIN_RESULTS);
    }

    @Override
    protected void createDirtyResultInternal(ApplicationResultEntry entry) throws IOException {
        dirty.add(entry.getApplicationId(), entry.getApplicationResult());
    }

    @Override
    protected void markResultAsCleanInternal(ApplicationID id) throws IOException {
        if (staysDirty) {
            return;
        }
        ApplicationResult result = dirty.get(id);
        if (keepsResults && !files.hasCleanApplicationResultEntryInternal(id)) {
            if (!files.hasDirtyApplicationResultEntryInternal(id)) {
                files.createDirtyResultInternal(new ApplicationResultEntry(result));
            }
            files.markResultAsCleanInternal(id);
        }
        dirty.remove(id);
    }

    @Override
    protected boolean hasDirtyApplicationResultEntryInternal(ApplicationID id) throws IOException {
        return dirty.has(id);
    }

    @Override
    protected boolean hasCleanApplicationResultEntryInternal(ApplicationID id) throws IOException {
        return files.hasCleanApplicationResultEntryInternal(id) && !dirty.has(id);
    }

    @Override
    protected Set<ApplicationResult> getDirtyResultsInternal() throws IOException {
        return dirty.all();
    }

    @Override
    protected ApplicationResult getCleanApplicationResultInternal(ApplicationID id) {
        return files.getCleanApplicationResultAsync(id).join();
    }
}
