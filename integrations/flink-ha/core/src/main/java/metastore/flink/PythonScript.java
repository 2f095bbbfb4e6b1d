package metastore.flink;

import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.InvocationTargetException;
import java.nio.file.FileAlreadyExistsException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;

/** The entry class of a submitted PyFlink program, which is the resource {@code job.py} of the job's JAR. */
public final class PythonScript {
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
        // Without the two dashes, the driver would take an argument such as --py for one of its own options.
        List<String> arguments = new ArrayList<>(List.of("--python", program.toString(), "--"));
        arguments.addAll(List.of(args));
        try {
            loader.loadClass("org.apache.flink.client.python.PythonDriver").getMethod("main", String[].class)
                    .invoke(null, (Object) arguments.toArray(new String[0]));
        } catch (InvocationTargetException e) {
            // Flink reports the driver's own exception as a clean exit.
            Throwable cause = e.getCause().getCause() == null ? e.getCause() : e.getCause().getCause();
            throw new IllegalStateException("the Python program has failed; its traceback is in the output", cause);
        }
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
