package metastore.flink;

import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import javax.annotation.Nullable;
import metastore.flink.sql.Journal;
import metastore.flink.sql.Runner;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.util.ExceptionUtils;

/** The entry class of a submitted SQL script, which is the resource {@code job.sql} of the job's JAR. */
public final class SqlScript {
    /** Set in the JobManager of an application, which runs main() again after each failover. */
    @Nullable private static volatile Backend application;
    /** Flink's REST API cannot tell a main() that has ended from one that has not started yet. */
    private static volatile NodeFile status = new NodeFile("");
    private static volatile NodeFile failure = new NodeFile("");

    private SqlScript() {
    }

    /** Runs the script. An execution waits for that of an earlier leadership, which may be in the middle of a statement. */
    public static synchronized void main(String[] args) throws Exception {
        if (args.length > 0) {
            throw new IllegalArgumentException("a SQL script takes no arguments");
        }
        status.write("running");
        try (InputStream content = Thread.currentThread().getContextClassLoader().getResourceAsStream("job.sql")) {
            Journal journal = application == null ? new Journal() {} : new ScriptJournal(application);
            Runner.run(new String(content.readAllBytes(), StandardCharsets.UTF_8), journal);
            status.write("finished");
        } catch (Exception | Error e) {
            boolean isFailover = Thread.currentThread().isInterrupted() || ExceptionUtils.findThrowable(e,
                    cause -> cause instanceof StoreException || cause instanceof InterruptedException).isPresent();
            if (!isFailover) {
                failure.write(ExceptionUtils.stringifyException(e));
                status.write("failed");
            }
            throw e;
        }
    }

    /** Called before Flink lists any job, so that the node never takes an unfinished script for a finished one. */
    static void prepare(Backend backend, Configuration configuration) {
        application = configuration.get(Settings.RETAIN_RESULTS) ? backend : null;
        status = new NodeFile(configuration.get(Settings.SCRIPT_STATUS_FILE));
        failure = new NodeFile(configuration.get(Settings.SCRIPT_FAILURE_FILE));
        status.write("running");
    }
}
