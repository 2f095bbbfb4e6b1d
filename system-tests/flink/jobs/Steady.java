import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import org.apache.flink.api.common.functions.FilterFunction;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.table.api.bridge.java.StreamTableEnvironment;

/**
 * Runs at full speed on a fixed set of keys, so that a record costs the same throughout.
 *
 * <p>Arguments: {@code FILE KIND}, where KIND is {@code keyed} or {@code join}. The file gets the count of results ten times
 * a second, as {@code COUNT MILLIS}.
 */
public final class Steady {
    /** The state fits the CPU's cache, so that its layout in the heap does not affect the result. */
    private static final int KEYS = 100;

    private Steady() {}

    public static void main(String[] args) throws Exception {
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        env.enableCheckpointing(10_000);
        DataStream<Long> numbers = env.fromSequence(1, Long.MAX_VALUE - 1);
        if (args[1].equals("keyed")) {
            numbers.keyBy(number -> number % KEYS, Types.LONG).reduce(Math::max).filter(new Meter<>(args[0])).print();
        } else {
            StreamTableEnvironment tables = StreamTableEnvironment.create(env);
            tables.createTemporaryView("orders", numbers);
            tables.createTemporaryView("products", env.fromSequence(0, KEYS - 1));
            // Equal rows share one entry of the join's state.
            String query = "SELECT p.f0 FROM (SELECT MOD(f0, CAST(" + KEYS + " AS BIGINT)) AS product FROM orders) o "
                    + "JOIN products p ON o.product = p.f0";
            tables.toDataStream(tables.sqlQuery(query)).filter(new Meter<>(args[0])).print();
        }
        env.execute("steady");
    }

    private static final class Meter<T> implements FilterFunction<T> {
        private static final long serialVersionUID = 1;

        private final String file;
        private long count;
        private long loggedAt;

        Meter(String file) {
            this.file = file;
        }

        @Override
        public boolean filter(T record) throws IOException {
            if (++count % 256 == 0 && System.currentTimeMillis() - loggedAt >= 100) {
                loggedAt = System.currentTimeMillis();
                Files.writeString(Path.of(file), count + " " + loggedAt + "\n", StandardOpenOption.APPEND);
            }
            return false;
        }
    }
}
