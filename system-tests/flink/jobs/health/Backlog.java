import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.connector.source.SourceReaderContext;
import org.apache.flink.api.connector.source.util.ratelimit.RateLimiterStrategy;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.connector.datagen.source.DataGeneratorSource;
import org.apache.flink.connector.datagen.source.GeneratorFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;

/**
 * Reads 100 records a second, reports those that it owes as its lag, and writes every second one.
 *
 * <p>The argument is a file that controls the operator "enrich": the milliseconds that it sleeps for each record, "fail",
 * or "hang", which it replaces by 0 before it hangs. Event time is 20 s behind the time at which a record is due.
 */
public final class Backlog {
    private static final int RATE = 100;

    private Backlog() {}

    public static void main(String[] args) throws Exception {
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        env.enableCheckpointing(2000);
        var type = Types.<Tuple2<Long, String>>TUPLE(Types.LONG, Types.STRING);
        var source = new DataGeneratorSource<>(new Orders(), Long.MAX_VALUE, RateLimiterStrategy.perSecond(RATE), type);
        var watermarks = WatermarkStrategy.<Tuple2<Long, String>>forBoundedOutOfOrderness(Duration.ofSeconds(20))
                .withTimestampAssigner((order, unused) -> order.f0);
        env.fromSource(source, watermarks, "orders [a+b], \"c\"").uid("orders").setParallelism(1)
                .rebalance().map(new Enrich(args[0])).name("enrich")
                .rebalance().filter(order -> order.f0 / (1000 / RATE) % 2 == 0)
                .sinkTo(new DiscardingSink<>()).name("prices");
        env.execute("backlog");
    }

    private static final class Orders implements GeneratorFunction<Long, Tuple2<Long, String>> {
        private static final long serialVersionUID = 1;
        /** Large records keep the backlog in the source, and out of the network buffers. */
        private static final String PAYLOAD = "x".repeat(16 << 10);

        private transient volatile long dueMillis;

        @Override
        public void open(SourceReaderContext context) {
            dueMillis = System.currentTimeMillis();
            context.metricGroup().setPendingRecordsGauge(() -> Math.max(0, System.currentTimeMillis() - dueMillis) * RATE / 1000);
        }

        @Override
        public Tuple2<Long, String> map(Long number) {
            dueMillis += 1000 / RATE;
            return Tuple2.of(dueMillis, PAYLOAD);
        }
    }

    private static final class Enrich implements MapFunction<Tuple2<Long, String>, Tuple2<Long, String>> {
        private static final long serialVersionUID = 1;

        private final String control;

        Enrich(String control) {
            this.control = control;
        }

        @Override
        public Tuple2<Long, String> map(Tuple2<Long, String> order) throws IOException, InterruptedException {
            String command = Files.readString(Path.of(control));
            if (command.equals("fail")) {
                throw new IllegalStateException("cannot enrich", new IOException("the price list is unreachable"));
            } else if (command.equals("hang")) {
                Files.writeString(Path.of(control), "0");
                Thread.sleep(Long.MAX_VALUE);
            } else if (!command.isEmpty()) {
                Thread.sleep(Long.parseLong(command));
            }
            return order;
        }
    }
}
