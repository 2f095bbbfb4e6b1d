package metastore.flink;

import java.util.concurrent.Executor;
import org.apache.flink.api.common.JobID;
import org.apache.flink.core.execution.RestoreMode;
import org.apache.flink.runtime.checkpoint.CheckpointIDCounter;
import org.apache.flink.runtime.checkpoint.CheckpointRecoveryFactory;
import org.apache.flink.runtime.checkpoint.CompletedCheckpointStore;
import org.apache.flink.runtime.state.SharedStateRegistryFactory;

/** Creates a job's checkpoint stores. Flink 1.19 and 1.20 have {@code RestoreMode} in different packages. */
final class Recovery implements CheckpointRecoveryFactory {
    private final Backend backend;
    private final Executor ioExecutor;

    Recovery(Backend backend, Executor ioExecutor) {
        this.backend = backend;
        this.ioExecutor = ioExecutor;
    }

    @Override
    public CompletedCheckpointStore createRecoveredCompletedCheckpointStore(JobID job, int retained,
            SharedStateRegistryFactory registries, Executor executor, RestoreMode mode) throws Exception {
        return backend.checkpoints(job, retained, ioExecutor, found -> registries.create(executor, found, mode));
    }

    @Override
    public CheckpointIDCounter createCheckpointIDCounter(JobID job) {
        return backend.counter(job);
    }
}
