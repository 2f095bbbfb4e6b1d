package metastore.flink;

import java.io.IOException;
import java.util.Optional;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.JobStatus;

/**
 * Keeps an ended job from running again without its checkpoints. Flink deletes them before it stores the job's result, so
 * a JobManager that dies or loses the leadership in between (FLINK-39704) leaves a job that its successor would start from
 * the state that it was submitted with. The marker is deleted with the job's other keys, after the result is stored.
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

    /** Fails the recovery of a job that has ended. Flink also opens the checkpoints of a job with a result, to delete them. */
    void rejectRecovery() throws IOException {
        Optional<Entry> marker = store.get(store.keys.end(job));
        if (marker.isPresent() && store.get(store.keys.jobResults() + job).isEmpty()) {
            throw new IOException("the job had ended as " + Json.field(marker.get(), "state").asText()
                    + ", but its JobManager was lost before it stored the result; the job is not run again");
        }
    }
}
