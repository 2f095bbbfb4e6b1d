package metastore.flink;

import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;
import java.nio.file.FileAlreadyExistsException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Base64;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** The entry class of a submitted PyFlink program, which is the resource {@code job.py} of the job's JAR. */
public final class PythonScript {
    /** The program runs in the real module {@code __main__}, and finds none of this script's names there. */
    private static final String START = String.join("\n",
            "def metastore_program():",
            "    import binascii, sys",
            "    sys.argv[:] = [binascii.a2b_base64(word).decode() for word in [%s]]",
            "    globals()['__file__'] = sys.argv[0]",
            "    with open(sys.argv[0], 'rb') as source:",
            "        return compile(source.read(), sys.argv[0], 'exec')",
            "exec(globals().pop('metastore_program')())",
            "");

    private PythonScript() {
    }

    /** Runs the program with these arguments. */
    public static void main(String[] args) throws Throwable {
        // The node has added PyFlink's JAR to the job's.
        ClassLoader loader = Thread.currentThread().getContextClassLoader();
        Path program = createFile();
        try (InputStream content = loader.getResourceAsStream("job.py")) {
            Files.write(program, content.readAllBytes());
        }
        Path start = args.length == 0 ? program : createStartFile(program, args);
        String[] arguments = {"--python", start.toString()};
        try {
            loader.loadClass("org.apache.flink.client.python.PythonDriver").getMethod("main", String[].class)
                    .invoke(null, (Object) arguments);
        } catch (InvocationTargetException e) {
            // Flink reports the driver's own exception as a clean exit.
            Throwable cause = e.getCause().getCause() == null ? e.getCause() : e.getCause().getCause();
            throw new IllegalStateException("the Python program has failed; its traceback is in the output", cause);
        } finally {
            if (start != program) {
                Files.deleteIfExists(start);
            }
        }
    }

    /**
     * Writes a script that runs the program with its arguments, because every account can read Python's command line.
     * A node recognizes a supported plugin by this method's name.
     */
    private static Path createStartFile(Path program, String[] args) throws IOException {
        String argv = Stream.concat(Stream.of(program.toString()), Stream.of(args))
                .map(word -> "'" + Base64.getEncoder().encodeToString(word.getBytes(StandardCharsets.UTF_8)) + "'")
                .collect(Collectors.joining(", "));
        // Only its owner can read a temporary file. Its directory becomes the first in Python's module path.
        Path file = Files.createTempFile(program.getParent(), "metastore-start-", ".py");
        return Files.writeString(file, String.format(START, argv));
    }

    /** A program looks for the run's files beside itself, so it belongs in the working directory. It must hide no module. */
    private static Path createFile() throws IOException {
        Path directory = Path.of("").toAbsolutePath();
        try {
            return Files.createFile(directory.resolve(Files.exists(directory.resolve("job")) ? "job-main.py" : "job.py"));
        } catch (FileAlreadyExistsException e) {
            return Files.createTempFile(directory, "job-", ".py");
        }
    }
}
