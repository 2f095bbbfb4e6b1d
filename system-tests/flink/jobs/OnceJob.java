import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** Appends a line to the file {@code args[0]} each time its job runs. The main() that ran it then sleeps. */
public final class OnceJob {
    private OnceJob() {}

    public static void main(String[] args) throws Exception {
        String file = args[0];
        boolean isFirst = !Files.exists(Path.of(file));
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        env.fromSequence(1, 1).filter(it -> note(file)).print();
        env.execute("once");
        Thread.sleep(isFirst ? 60_000 : 0);
    }

    private static boolean note(String file) throws Exception {
        Files.writeString(Path.of(file), "ran\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
        return false;
    }
}
