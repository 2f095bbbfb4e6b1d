package metastore.flink;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Executor;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.checkpoint.CheckpointIDCounter;
import org.apache.flink.runtime.checkpoint.CompletedCheckpointStore;
import org.apache.flink.runtime.state.SharedStateRegistryImpl;
import org.apache.flink.util.function.FunctionWithException;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;

/** Provides the services of an elected JobManager to a test, and closes them afterwards. */
public final class Leader implements AfterEachCallback {
    private final List<JobManager> started = new ArrayList<>();

    public CheckpointIDCounter counter() throws Exception {
        return elect(Replica.shared().configuration()).getCheckpointRecoveryFactory().createCheckpointIDCounter(new JobID());
    }

    public CompletedCheckpointStore checkpoints(int retained, Executor executor) throws Exception {
        return elect(Replica.shared().configuration()).backend
                .checkpoints(new JobID(), retained, executor, found -> new SharedStateRegistryImpl(executor));
    }

    /** The contract tests expect that a clean result is kept. */
    <T> T keepingResults(FunctionWithException<Services, T, Exception> part) throws IOException {
        try {
            Configuration configuration = Replica.shared().configuration();
            configuration.setString("job-result-store.delete-on-commit", "false");
            configuration.setString("application-result-store.delete-on-commit", "false");
            return part.apply(elect(configuration));
        } catch (Exception e) {
            throw new IOException(e);
        }
    }

    Services elect(Configuration configuration) throws Exception {
        JobManager jobManager = start(configuration);
        jobManager.granted();
        return jobManager.services;
    }

    JobManager start(Configuration configuration) throws Exception {
        started.add(new JobManager(configuration));
        return started.get(started.size() - 1);
    }

    @Override
    public void afterEach(ExtensionContext context) throws Exception {
        for (JobManager jobManager : started) {
            jobManager.close();
        }
    }
}
