package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.runtime.checkpoint.CheckpointsCleaner;
import org.apache.flink.runtime.checkpoint.CompletedCheckpointStore;
import org.apache.flink.runtime.state.SharedStateRegistryImpl;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

class EndMarkerTest {
    @RegisterExtension final Leader leader = new Leader();
    private final JobID job = new JobID();

    @Test
    void anEndedJobWithoutAResultIsNotRecovered() throws Exception {
        Services services = leader.elect(Replica.shared().configuration());
        Backend backend = services.backend;
        recover(backend).shutdown(JobStatus.SUSPENDED, new CheckpointsCleaner());
        recover(backend).shutdown(JobStatus.FAILED, new CheckpointsCleaner());
        assertThatThrownBy(() -> recover(backend)).hasMessageContaining("had ended as FAILED");

        // With a result, Flink only repeats the cleanup.
        backend.results(backend.keys.jobResults()).add(job, "result");
        recover(backend).shutdown(JobStatus.FAILED, new CheckpointsCleaner());
        services.internalCleanupJobData(job);
        assertThat(backend.store.read(backend.keys.job(job)).entries).isEmpty();
    }

    private CompletedCheckpointStore recover(Backend backend) throws Exception {
        return backend.checkpoints(job, 1, Runnable::run, found -> new SharedStateRegistryImpl(Runnable::run));
    }
}
