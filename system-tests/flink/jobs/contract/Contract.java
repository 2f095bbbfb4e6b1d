import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.FilterFunction;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.connector.source.SourceReader;
import org.apache.flink.api.connector.source.SourceReaderContext;
import org.apache.flink.api.connector.source.lib.NumberSequenceSource;
import org.apache.flink.api.connector.source.util.ratelimit.RateLimitedSourceReader;
import org.apache.flink.api.connector.source.util.ratelimit.RateLimiterStrategy;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;

/**
 * The job that the node's fake Flink imitates. It reads 100 records a second with a lag of 7 and a watermark that is a
 * minute behind, and writes every second record.
 *
 * <p>The first argument is a file. While that contains "fail" or "hang", the operator "enrich" does so.
 */
public final class Contract {
    private Contract() {}

    public static void main(String[] args) throws Exception {
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        var watermarks = WatermarkStrategy.<Long>forBoundedOutOfOrderness(Duration.ofMinutes(1))
                .withTimestampAssigner((order, unused) -> System.currentTimeMillis());
        env.fromSource(new Orders(), watermarks, "orders").uid("orders").setParallelism(1)
                .keyBy(order -> order, Types.LONG).filter(new Enrich(args[0])).name("enrich")
                .sinkTo(new DiscardingSink<>()).name("prices");
        env.execute("contract");
    }

    private static final class Orders extends NumberSequenceSource {
        private static final long serialVersionUID = 1;

        Orders() {
            super(0, Long.MAX_VALUE - 1);
        }

        @Override
        @SuppressWarnings("unchecked") // Only later lines of Flink give the limiter a type parameter.
        public SourceReader<Long, NumberSequenceSplit> createReader(SourceReaderContext context) {
            context.metricGroup().setPendingRecordsGauge(() -> 7L);
            var limiter = RateLimiterStrategy.perSecond(100).createRateLimiter(1);
            return new RateLimitedSourceReader<>(super.createReader(context), limiter);
        }
    }

    private static final class Enrich implements FilterFunction<Long> {
        private static final long serialVersionUID = 1;
        private final String control;

        Enrich(String control) {
            this.control = control;
        }

        @Override
        public boolean filter(Long order) throws IOException, InterruptedException {
            while (command().equals("hang")) {
                Thread.sleep(100);
            }
            if (command().equals("fail")) {
                throw new IllegalStateException("cannot enrich", new IOException("the price list is unreachable"));
            }
            return order % 2 == 0;
        }

        private String command() throws IOException {
            Path path = Path.of(control);
            return Files.exists(path) ? Files.readString(path) : "";
        }
    }
}
