import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;

/**
 * A job without Flink that records when it runs, on a clock that no test shifts.
 *
 * <p>Arguments: {@code FILE SECONDS}. It appends {@code JOB MONOTONIC_NANOS WALL_MILLIS} to the file at its start, and
 * five times a second until it exits after that many seconds.
 */
public final class Stamp {
    private Stamp() {}

    public static void main(String[] args) throws Exception {
        long end = System.nanoTime() + Long.parseLong(args[1]) * 1_000_000_000L;
        do {
            String line = System.getenv("JOB_ID") + " " + System.nanoTime() + " " + System.currentTimeMillis() + "\n";
            Files.writeString(Path.of(args[0]), line, StandardOpenOption.CREATE, StandardOpenOption.APPEND);
            Thread.sleep(200);
        } while (System.nanoTime() < end);
    }
}
