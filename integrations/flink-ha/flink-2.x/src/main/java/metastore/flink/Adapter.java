package metastore.flink;

import java.io.IOException;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Executor;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.execution.RecoveryClaimMode;
import org.apache.flink.runtime.checkpoint.CheckpointIDCounter;
import org.apache.flink.runtime.checkpoint.CheckpointRecoveryFactory;
import org.apache.flink.runtime.checkpoint.CompletedCheckpointStore;
import org.apache.flink.runtime.jobmanager.DefaultExecutionPlanStore;
import org.apache.flink.runtime.jobmanager.ExecutionPlanStore;
import org.apache.flink.runtime.jobmanager.ExecutionPlanStoreUtil;
import org.apache.flink.runtime.jobmanager.NoOpExecutionPlanStoreWatcher;
import org.apache.flink.runtime.state.SharedStateRegistryFactory;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.streaming.api.graph.ExecutionPlan;

/** The services whose signatures are those of Flink 2, which stores a job as an {@code ExecutionPlan}. */
abstract class Adapter extends BaseAdapter {
    Adapter(Backend backend, Configuration configuration, Executor executor) throws IOException {
        super(backend, configuration, executor);
    }

    @Override
    protected ExecutionPlanStore createExecutionPlanStore() {
        ExecutionPlanStoreUtil names = new ExecutionPlanStoreUtil() {
            @Override
            public String jobIDToName(JobID job) {
                return job.toString();
            }

            @Override
            public JobID nameToJobID(String name) {
                return JobID.fromHexString(name);
            }
        };
        HandleStore<ExecutionPlan> plans = backend.plans(this::submitting, BaseAdapter::result);
        prepareRecovery();
        return new DefaultExecutionPlanStore<>(plans, NoOpExecutionPlanStoreWatcher.INSTANCE, names) {
            @Override
            public void putExecutionPlan(ExecutionPlan plan) throws Exception {
                backend.storePlan(plan.getJobID(), () -> PlanGraph.of(plan), () -> super.putExecutionPlan(plan));
            }
        };
    }

    /** Flink runs the same object that it stores. */
    private List<JsonNode> submitting(ExecutionPlan plan) throws IOException {
        PlanMarks.addTo(plan, configuration);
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
        return new CheckpointRecoveryFactory() {
            @Override
            public CompletedCheckpointStore createRecoveredCompletedCheckpointStore(JobID job, int retained,
                    SharedStateRegistryFactory registries, Executor executor, RecoveryClaimMode mode) throws Exception {
                return backend.checkpoints(job, retained, ioExecutor, found -> registries.create(executor, found, mode));
            }

            @Override
            public CheckpointIDCounter createCheckpointIDCounter(JobID job) {
                return backend.counter(job);
            }
        };
    }
}
