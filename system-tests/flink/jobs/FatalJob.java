import java.util.ArrayList;
import java.util.List;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** Ends the JVM that runs it. Arguments: {@code main|task exit|memory}. */
public final class FatalJob {
    private static final List<long[]> HELD = new ArrayList<>();

    private FatalJob() {}

    public static void main(String[] args) throws Exception {
        String way = args[1];
        if (args[0].equals("main")) {
            endJvm(way);
        }
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        env.fromSequence(1, 10).filter(it -> endJvm(way)).print();
        env.execute("fatal");
    }

    private static boolean endJvm(String way) {
        if (way.equals("exit")) {
            System.exit(3);
        }
        while (true) {
            HELD.add(new long[1 << 20]);
        }
    }
}
