package metastore.flink;

import java.io.InputStream;
import java.lang.reflect.InvocationTargetException;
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
        Path directory = Files.createTempDirectory(Path.of("").toAbsolutePath(), "script");
        Path program = directory.resolve("job.py");
        try (InputStream content = loader.getResourceAsStream("job.py")) {
            Files.copy(content, program);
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
}
