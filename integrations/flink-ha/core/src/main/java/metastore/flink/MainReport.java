package metastore.flink;

import java.util.function.BooleanSupplier;
import org.apache.flink.util.ExceptionUtils;

/**
 * Tells the node how far one call of main() has come. The file has a status in its first line, and then any stack trace.
 * Without a trace, the second line says whether main() has cancelled its job.
 * A call that has lost the leadership reports nothing, because the next leader calls main() again.
 */
final class MainReport {
    private final NodeFile file;
    private final BooleanSupplier isLeader;
    private boolean isFinal;
    private boolean hasEnded;
    private String cancellation = "";

    MainReport(NodeFile file, BooleanSupplier isLeader) {
        this.file = file;
        this.isLeader = isLeader;
    }

    void running() {
        write("running");
    }

    /** main() is about to cancel its job. Its own end then decides the outcome, unless it has ended before. */
    synchronized void cancelsJob() {
        if (!hasEnded) {
            cancellation = "\ncancelled by main";
            write("running" + cancellation);
        }
    }

    synchronized boolean hasCancelledJob() {
        return !cancellation.isEmpty();
    }

    /** The job's own end decides the outcome, unless main() has cancelled the job. */
    synchronized void returned() {
        write("returned" + cancellation);
        hasEnded = true;
    }

    /** main() has thrown before it had a job, or has lost its connection to the job. Another JobManager may succeed. */
    synchronized void threw(Throwable cause) {
        write("threw\n" + ExceptionUtils.stringifyException(cause));
        hasEnded = true;
    }

    /** main() has failed in a way that would repeat. No later report replaces this one. */
    synchronized void failed(Throwable cause) {
        write("failed\n" + ExceptionUtils.stringifyException(cause));
        isFinal = true;
    }

    /** The program ends the JVM. {@code job} is what it knows of its job. */
    synchronized void exited(SingleJob.State job, String trace) {
        boolean isCancelledByMain = hasCancelledJob() && (job == SingleJob.State.RUNNING || job == SingleJob.State.CANCELED);
        write(isCancelledByMain ? "exited CANCELED" + cancellation : "exited " + job + "\n" + trace);
        isFinal = true;
    }

    private synchronized void write(String text) {
        if (!isFinal && isLeader.getAsBoolean()) {
            file.write(text);
        }
    }
}
