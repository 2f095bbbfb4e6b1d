package metastore.flink;

import java.util.function.BooleanSupplier;
import org.apache.flink.util.ExceptionUtils;

/**
 * Tells the node how far one call of main() has come. The file has a status in its first line, and then any stack trace.
 * A call that has lost the leadership reports nothing, because the next leader calls main() again.
 */
final class MainReport {
    private final NodeFile file;
    private final BooleanSupplier isLeader;
    private boolean isFinal;

    MainReport(NodeFile file, BooleanSupplier isLeader) {
        this.file = file;
        this.isLeader = isLeader;
    }

    void running() {
        write("running");
    }

    /** The job's own end decides the outcome. */
    void returned() {
        write("returned");
    }

    /** main() has thrown before it had a job, or has lost its connection to the job. Another JobManager may succeed. */
    void threw(Throwable cause) {
        write("threw\n" + ExceptionUtils.stringifyException(cause));
    }

    /** main() has failed in a way that would repeat. No later report replaces this one. */
    synchronized void failed(Throwable cause) {
        write("failed\n" + ExceptionUtils.stringifyException(cause));
        isFinal = true;
    }

    /** The program ends the JVM. {@code job} is what it knows of its job. */
    synchronized void exited(SingleJob.State job, String trace) {
        write("exited " + job + "\n" + trace);
        isFinal = true;
    }

    private synchronized void write(String text) {
        if (!isFinal && isLeader.getAsBoolean()) {
            file.write(text);
        }
    }
}
