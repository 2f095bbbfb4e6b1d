import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.flink.api.common.RuntimeExecutionMode;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Prints a file and a resource in main() and in a task. It needs one slot more than its argument, because it has two slot
 * sharing groups. With "one" or "two", it instead runs two batch jobs from that many environments.
 */
public final class Moved {
    private Moved() {}

    public static void main(String[] args) throws Exception {
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        if (args[0].matches("one|two")) {
            runBatch(env, "first");
            runBatch(args[0].equals("one") ? env : StreamExecutionEnvironment.getExecutionEnvironment(), "second");
            return;
        }
        System.out.println("main: " + inputs());
        env.setParallelism(Integer.parseInt(args[0]));
        env.fromSequence(1, 4).map(number -> "task: " + inputs()).print().setParallelism(1).slotSharingGroup("output");
        env.execute();
    }

    private static void runBatch(StreamExecutionEnvironment env, String name) throws Exception {
        env.setRuntimeMode(RuntimeExecutionMode.BATCH).fromSequence(1, 1).map(number -> name + " job").print();
        env.execute(name);
    }

    private static String inputs() throws Exception {
        try (InputStream resource = Moved.class.getResourceAsStream("/app.properties")) {
            return Files.readString(Path.of("conf/app.yaml")) + ", " + new String(resource.readAllBytes());
        }
    }
}
