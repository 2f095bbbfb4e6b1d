import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;

/**
 * A batch job without Flink. It appends {@code args[1]} to the file {@code args[0]}. It then takes 15 s, unless a file with that
 * name and the suffix {@code .hurry} exists.
 */
public final class Day {
    private Day() {}

    public static void main(String[] args) throws Exception {
        Files.writeString(Path.of(args[0]), args[1] + "\n", StandardOpenOption.APPEND);

        if (!Files.exists(Path.of(args[0] + ".hurry"))) {
            Thread.sleep(15_000);
        }
    }
}
