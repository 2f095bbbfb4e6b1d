package metastore.flink;

import java.io.IOException;
import java.util.concurrent.Executor;
import org.apache.flink.api.common.ApplicationID;
import org.apache.flink.api.common.ApplicationState;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.DeploymentOptions;
import org.apache.flink.runtime.blob.BlobUtils;
import org.apache.flink.runtime.highavailability.AbstractHaServices;
import org.apache.flink.runtime.highavailability.ApplicationResult;
import org.apache.flink.runtime.jobmanager.ApplicationStore;
import org.apache.flink.runtime.jobmanager.ApplicationStoreUtil;
import org.apache.flink.runtime.jobmanager.DefaultApplicationStore;
import org.apache.flink.runtime.jobmaster.JobResult;
import org.apache.flink.streaming.api.graph.ExecutionPlan;
import org.apache.flink.util.FlinkRuntimeException;

/** The services that Flink 2.3 has added or changed, because it also stores applications. */
abstract class BaseAdapter extends AbstractHaServices {
    final Backend backend;

    BaseAdapter(Backend backend, Configuration configuration, Executor executor) throws IOException {
        super(configuration, backend.election, executor, BlobUtils.createBlobStoreFromConfig(configuration),
                new JobResults(backend, configuration, executor), new ApplicationResults(backend, configuration, executor));
        this.backend = backend;
    }

    /** Runs after each election, before Flink recovers any job. */
    void prepareRecovery() {
        try {
            // In the mode application, Flink submits the application again, which takes the results of its jobs.
            if (!"embedded".equals(configuration.get(DeploymentOptions.TARGET))) {
                storeMissingApplicationResults();
            }
        } catch (IOException e) {
            throw new FlinkRuntimeException(e);
        }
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
}
