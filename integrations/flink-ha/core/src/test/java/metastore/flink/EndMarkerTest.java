package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.runtime.checkpoint.CheckpointsCleaner;
import org.apache.flink.runtime.checkpoint.CompletedCheckpointStore;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.runtime.jobmaster.JobResult;
import org.apache.flink.runtime.state.SharedStateRegistryImpl;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

class EndMarkerTest {
    @RegisterExtension final Leader leader = new Leader();
    private final JobID job = new JobID();

    @Test
    void theNextLeaderStoresTheResultOfAnEndedJob() throws Exception {
        Services services = leader.elect(Replica.shared().configuration());
        Backend backend = services.backend;
        DirtyResults<JobResult> results = backend.results(backend.keys.jobResults());
        backend.handles(backend.keys.plans(), "plan").addAndLock(job.toString(), new JobGraph(job, "ended"));
        recover(backend).shutdown(JobStatus.SUSPENDED, new CheckpointsCleaner());
        openPlans(backend);
        assertThat(results.has(job)).isFalse();

        recover(backend).shutdown(JobStatus.FAILED, new CheckpointsCleaner());
        openPlans(backend);
        openPlans(backend);
        assertThat(results.get(job).getSerializedThrowable().orElseThrow()).hasMessageContaining("was lost");
        services.internalCleanupJobData(job);
        assertThat(backend.store.read(backend.keys.job(job)).entries).isEmpty();
    }

    private static void openPlans(Backend backend) {
        backend.<JobGraph>plans(plan -> List.of(), Adapter::result);
    }

    private CompletedCheckpointStore recover(Backend backend) throws Exception {
        return backend.checkpoints(job, 1, Runnable::run, found -> new SharedStateRegistryImpl(Runnable::run));
    }
}
