package metastore.flink;

import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import javax.annotation.Nullable;
import metastore.flink.sql.Journal;
import metastore.flink.sql.Runner;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.util.ExceptionUtils;

/** The entry class of a submitted SQL script, which is the resource {@code job.sql} of the job's JAR. */
public final class SqlScript {
    /** Set in the JobManager of an application, which runs main() again after each failover. */
    @Nullable private static volatile Backend application;
    @Nullable private static volatile Path statusFile;

    private SqlScript() {
    }

    /** Runs the script. An execution waits for that of an earlier leadership, which may be in the middle of a statement. */
    public static synchronized void main(String[] args) throws Exception {
        if (args.length > 0) {
            throw new IllegalArgumentException("a SQL script takes no arguments");
        }
        report("running");
        try (InputStream content = Thread.currentThread().getContextClassLoader().getResourceAsStream("job.sql")) {
            Journal journal = application == null ? new Journal() {} : new ScriptJournal(application);
            Runner.run(new String(content.readAllBytes(), StandardCharsets.UTF_8), journal);
            report("finished");
        } catch (Exception | Error e) {
            boolean isFailover = Thread.currentThread().isInterrupted() || ExceptionUtils.findThrowable(e,
                    cause -> cause instanceof StoreException || cause instanceof InterruptedException).isPresent();
            if (!isFailover) {
                report("failed");
            }
            throw e;
        }
    }

    /** Called before Flink lists any job, so that the node never takes an unfinished script for a finished one. */
    static void prepare(Backend backend, Configuration configuration) {
        String file = configuration.get(Settings.SCRIPT_STATUS_FILE);
        application = configuration.get(Settings.RETAIN_RESULTS) ? backend : null;
        statusFile = file.isEmpty() ? null : Path.of(file);
        report("running");
    }

    /** Tells the node. No route of Flink knows whether a main() that does not run has yet to. */
    private static void report(String status) {
        Path file = statusFile;
        if (file == null) {
            return;
        }
        try {
            Path next = Files.writeString(file.resolveSibling(file.getFileName() + ".new"), status);
            Files.move(next, file, StandardCopyOption.ATOMIC_MOVE);
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }
}
