package metastore.flink;

import java.io.IOException;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Executor;
import org.apache.flink.api.common.ApplicationID;
import org.apache.flink.api.common.ApplicationState;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.DeploymentOptions;
import org.apache.flink.core.execution.RecoveryClaimMode;
import org.apache.flink.runtime.blob.BlobUtils;
import org.apache.flink.runtime.checkpoint.CheckpointIDCounter;
import org.apache.flink.runtime.checkpoint.CheckpointRecoveryFactory;
import org.apache.flink.runtime.checkpoint.CompletedCheckpointStore;
import org.apache.flink.runtime.highavailability.AbstractHaServices;
import org.apache.flink.runtime.highavailability.ApplicationResult;
import org.apache.flink.runtime.jobmanager.ApplicationStore;
import org.apache.flink.runtime.jobmanager.ApplicationStoreUtil;
import org.apache.flink.runtime.jobmanager.DefaultApplicationStore;
import org.apache.flink.runtime.jobmanager.DefaultExecutionPlanStore;
import org.apache.flink.runtime.jobmanager.ExecutionPlanStore;
import org.apache.flink.runtime.jobmanager.ExecutionPlanStoreUtil;
import org.apache.flink.runtime.jobmanager.NoOpExecutionPlanStoreWatcher;
import org.apache.flink.runtime.jobmaster.JobResult;
import org.apache.flink.runtime.state.SharedStateRegistryFactory;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.streaming.api.graph.ExecutionPlan;
import org.apache.flink.util.FlinkRuntimeException;

/** The services whose signatures are those of Flink 2.3. */
abstract class Adapter extends AbstractHaServices {
    static final String FLINK = "2.3";

    final Backend backend;

    Adapter(Backend backend, Configuration configuration, Executor executor) throws IOException {
        super(configuration, backend.election, executor, BlobUtils.createBlobStoreFromConfig(configuration),
                new JobResults(backend, configuration, executor), new ApplicationResults(backend, configuration, executor));
        this.backend = backend;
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
        HandleStore<ExecutionPlan> plans = backend.plans(this::submitting, Adapter::result);
        try {
            // In the mode application, Flink submits the application again, which takes the results of its jobs.
            if (!"embedded".equals(configuration.get(DeploymentOptions.TARGET))) {
                storeMissingApplicationResults();
            }
        } catch (IOException e) {
            throw new FlinkRuntimeException(e);
        }
        return new DefaultExecutionPlanStore<>(plans, NoOpExecutionPlanStoreWatcher.INSTANCE, names);
    }

    /** Flink does not start with a job's result that belongs to no application, and stores none for {@code flink run}. */
    private void storeMissingApplicationResults() throws IOException {
        DirtyResults<ApplicationResult> results = backend.results(backend.keys.applicationResults());
        for (JobResult job : backend.<JobResult>results(backend.keys.jobResults()).all()) {
            ApplicationID id = job.getApplicationId().orElse(null);
            if (id != null && !results.has(id) && backend.store.get(backend.keys.applications() + id).isEmpty()) {
                ApplicationState state = ApplicationState.fromJobStatus(job.getJobStatus().orElse(JobStatus.FAILED));
                results.add(id, new ApplicationResult.Builder().applicationId(id).applicationName(job.getJobName())
                        .applicationState(state).startTime(job.getStartTime()).endTime(job.getEndTime()).build());
            }
        }
    }

    static JobResult result(ExecutionPlan plan, JobStatus status) {
        return new JobResult.Builder().jobId(plan.getJobID()).jobName(plan.getName()).jobStatus(status)
                .applicationId(plan.getApplicationId().orElse(null))
                .netRuntime(0).serializedThrowable(EndMarker.cause(status)).build();
    }

    /** Flink runs the same object that it stores. */
    private List<JsonNode> submitting(ExecutionPlan plan) throws IOException {
        PlanMarks.addTo(plan, configuration);
        Optional<DeploymentState> state = backend.deployment(plan.getJobID());
        if (state.isEmpty()) {
            return List.of();
        }
        plan.setSavepointRestoreSettings(state.get().restoreSettings(plan.getSavepointRestoreSettings()));
        return state.get().starting(plan.getSavepointRestoreSettings().getRestorePath(), plan.getJobType(),
                plan.isCheckpointingEnabled(), plan.getJobConfiguration());
    }

    @Override
    protected ApplicationStore createApplicationStore() {
        ApplicationStoreUtil names = new ApplicationStoreUtil() {
            @Override
            public String applicationIdToName(ApplicationID application) {
                return application.toString();
            }

            @Override
            public ApplicationID nameToApplicationId(String name) {
                return ApplicationID.fromHexString(name);
            }
        };
        return new DefaultApplicationStore<>(backend.handles(backend.keys.applications(), "application"), names);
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
