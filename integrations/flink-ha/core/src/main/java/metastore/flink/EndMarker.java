package metastore.flink;

import java.io.IOException;
import java.util.Optional;
import javax.annotation.Nullable;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.util.FlinkException;
import org.apache.flink.util.SerializedThrowable;

/**
 * Keeps an ended job from running again without its checkpoints. Flink deletes them before it stores the job's result, so
 * a JobManager that dies or loses the leadership in between (FLINK-39704) leaves a job that its successor would start from
 * the state that it was submitted with. The successor stores the result instead.
 * The marker is deleted with the job's other keys.
 */
final class EndMarker {
    private final Store store;
    private final Term term;
    private final JobID job;

    EndMarker(Store store, Term term, JobID job) {
        this.store = store;
        this.term = term;
        this.job = job;
    }

    /** Call it before the job's checkpoints are deleted, and keep them if it fails. */
    void write(JobStatus status) throws StoreException {
        if (status.isGloballyTerminalState()) {
            term.write(Json.put(store.keys.end(job), Json.record().put("state", status.name()), 0));
        }
    }

    /** Returns the state in which the job has ended, if it has. */
    Optional<JobStatus> read() throws IOException {
        Optional<Entry> marker = store.get(store.keys.end(job));
        return marker.isEmpty() ? Optional.empty() : Optional.of(JobStatus.valueOf(Json.field(marker.get(), "state").asText()));
    }

    /** Returns the cause for the result of a job that has ended in this state. */
    @Nullable
    static SerializedThrowable cause(JobStatus status) {
        String text = "the job has failed, and its JobManager was lost before it stored the cause";
        return status == JobStatus.FAILED ? new SerializedThrowable(new FlinkException(text)) : null;
    }
}
