package metastore.flink;

import java.io.IOException;
import java.util.concurrent.Executor;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.blob.BlobUtils;
import org.apache.flink.runtime.clusterframework.ApplicationStatus;
import org.apache.flink.runtime.highavailability.AbstractHaServices;
import org.apache.flink.runtime.jobmaster.JobResult;
import org.apache.flink.streaming.api.graph.ExecutionPlan;

/** The services of Flink 2.0 to 2.2, which store no applications. */
abstract class BaseAdapter extends AbstractHaServices {
    final Backend backend;

    BaseAdapter(Backend backend, Configuration configuration, Executor executor) throws IOException {
        super(configuration, backend.election, executor, BlobUtils.createBlobStoreFromConfig(configuration),
                new JobResults(backend, configuration, executor));
        this.backend = backend;
    }

    void prepareRecovery() {
        // Only applications need a preparation.
    }

    static JobResult result(ExecutionPlan plan, JobStatus status) {
        return new JobResult.Builder().jobId(plan.getJobID()).applicationStatus(ApplicationStatus.fromJobStatus(status))
                .netRuntime(0).serializedThrowable(EndMarker.cause(status)).build();
    }
}
