import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;

/** A service without Flink. It appends its attempt and the time to the file {@code args[0]}, ten times a second. */
public final class Beat {
    private Beat() {}

    public static void main(String[] args) throws Exception {
        while (true) {
            String line = System.getenv("JOB_ATTEMPT") + " " + System.currentTimeMillis() + "\n";
            Files.writeString(Path.of(args[0]), line, StandardOpenOption.APPEND);
            Thread.sleep(100);
        }
    }
}
