package metastore.flink;

import java.io.IOException;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Executor;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.blob.BlobUtils;
import org.apache.flink.runtime.checkpoint.CheckpointRecoveryFactory;
import org.apache.flink.runtime.clusterframework.ApplicationStatus;
import org.apache.flink.runtime.highavailability.AbstractHaServices;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.runtime.jobmanager.DefaultJobGraphStore;
import org.apache.flink.runtime.jobmanager.JobGraphStore;
import org.apache.flink.runtime.jobmanager.JobGraphStoreUtil;
import org.apache.flink.runtime.jobmanager.NoOpJobGraphStoreWatcher;
import org.apache.flink.runtime.jobmaster.JobResult;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/** The services whose signatures are those of Flink 1, which stores a job as a {@code JobGraph}. */
abstract class Adapter extends AbstractHaServices {
    final Backend backend;

    Adapter(Backend backend, Configuration configuration, Executor executor) throws IOException {
        super(configuration, backend.election, executor, BlobUtils.createBlobStoreFromConfig(configuration),
                new JobResults(backend, configuration, executor));
        this.backend = backend;
    }

    @Override
    protected JobGraphStore createJobGraphStore() {
        JobGraphStoreUtil names = new JobGraphStoreUtil() {
            @Override
            public String jobIDToName(JobID job) {
                return job.toString();
            }

            @Override
            public JobID nameToJobID(String name) {
                return JobID.fromHexString(name);
            }
        };
        return new DefaultJobGraphStore<>(
                backend.plans(this::submitting, Adapter::result), NoOpJobGraphStoreWatcher.INSTANCE, names) {
            @Override
            public void putJobGraph(JobGraph plan) throws Exception {
                backend.storePlan(plan.getJobID(), () -> Graph.of(plan), () -> super.putJobGraph(plan));
            }
        };
    }

    static JobResult result(JobGraph plan, JobStatus status) {
        return new JobResult.Builder().jobId(plan.getJobID()).applicationStatus(ApplicationStatus.fromJobStatus(status))
                .netRuntime(0).serializedThrowable(EndMarker.cause(status)).build();
    }

    /** Flink runs the same object that it stores. */
    private List<JsonNode> submitting(JobGraph plan) throws IOException {
        new ParallelismMarks(configuration).addTo(plan);
        backend.nameRestartStrategy(plan::isCheckpointingEnabled, plan.getJobConfiguration(), configuration);
        Optional<DeploymentState> state = backend.deployment(plan.getJobID());
        if (state.isEmpty()) {
            return List.of();
        }
        plan.setSavepointRestoreSettings(state.get().restoreSettings(plan.getSavepointRestoreSettings()));
        return state.get().starting(plan.getSavepointRestoreSettings().getRestorePath(), plan.getJobType(),
                plan.isCheckpointingEnabled(), plan.getJobConfiguration());
    }

    @Override
    protected CheckpointRecoveryFactory createCheckpointRecoveryFactory() {
        return new Recovery(backend, ioExecutor);
    }
}
