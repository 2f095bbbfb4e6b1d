package metastore.flink.sql;

import java.io.IOException;
import org.apache.flink.api.common.JobID;
import org.apache.flink.core.execution.JobClient;

/** Knows what an earlier execution of the same script has done. The defaults are for a script that never runs again. */
public interface Journal {
    /** Returns the number of the last statement whose lasting effect was started, or 0. */
    default int started() {
        return 0;
    }

    /** Returns the number of the last statement whose lasting effect is complete, or 0. */
    default int finished() {
        return 0;
    }

    /** Returns when the statement in this line may have a lasting effect: not beside the previous job, and never in a check. */
    default void awaitPermission(int line) throws IOException {}

    /** Records both numbers. Fails if another execution has taken over. */
    default void record(int started, int finished) throws IOException {}

    /** Records that work follows the first job, before that is submitted. */
    default void expectMore() throws IOException {}

    /** False if the first job is the whole script. */
    default boolean expectsMore() {
        return false;
    }

    /** True if Flink has accepted this job, and so will recover it or keep its result. */
    default boolean has(JobID job) throws IOException {
        return false;
    }

    /** Returns when the job has finished and can no longer run again. Throws its failure. */
    default void await(JobID job, JobClient client) throws Exception {
        client.getJobExecutionResult().get();
    }
}
