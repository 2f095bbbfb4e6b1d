import java.util.concurrent.TimeUnit;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.streaming.api.datastream.AsyncDataStream;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.KeyedProcessFunction;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;
import org.apache.flink.util.Collector;

/**
 * Counts the records of each key in the topic NAME-input, and writes them to NAME-output exactly once.
 *
 * <p>Arguments: {@code BROKER NAME KIND DIR}. A record {@code KEY SEQUENCE PADDING} becomes {@code KEY SEQUENCE COUNT}.
 * KIND chooses what limits a subtask to 20 records a second:
 *
 * <ul>
 *   <li>{@code sleep}: a function of the job.
 *   <li>{@code quota}: the broker's quota for each consumer.
 *   <li>{@code lookups}: asynchronous requests.
 *   <li>{@code timers}: a timer for each record.
 *   <li>{@code sink}: a database, whose state is in DIR. The sink of every other kind is fixed at a parallelism of 1.
 *   <li>{@code bounded}: as {@code sleep}, beside bounded inputs in another slot sharing group.
 * </ul>
 */
public final class Enrich {
    private Enrich() {}

    public static void main(String[] args) throws Exception {
        String kind = args[2];
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        DataStream<String> input =
                env.fromSource(source(args[0], args[1], kind), WatermarkStrategy.noWatermarks(), "input").uid("input");
        if (kind.equals("bounded")) {
            addBoundedInputs(env);
        }
        DataStream<String> counted = input
                .keyBy(record -> record.substring(0, record.indexOf(' ')), Types.STRING)
                .process(new Count(kind)).uid("enrich").name("enrich");
        if (kind.equals("lookups")) {
            counted = AsyncDataStream.orderedWait(counted, new Work.Lookup(), 5, TimeUnit.MINUTES, Work.Lookup.IN_FLIGHT)
                    .uid("lookup").name("lookup");
        }
        if (kind.equals("sink")) {
            counted.map(new Work.Database(args[3])).uid("database").name("database")
                    .sinkTo(sink(args[0], args[1])).uid("output").name("output");
        } else {
            counted.rebalance().sinkTo(sink(args[0], args[1])).uid("output").name("output").setParallelism(1);
        }
        env.execute(args[1]);
    }

    private static KafkaSource<String> source(String broker, String name, String kind) {
        return KafkaSource.<String>builder()
                .setBootstrapServers(broker)
                .setTopics(name + "-input")
                // Load gives a quota to the clients NAME-quota-SUBTASK.
                .setClientIdPrefix(name + "-" + kind)
                .setStartingOffsets(OffsetsInitializer.earliest())
                // The default buffers would hold minutes of this slow input, and the consumer's lag would be as old.
                .setProperty("max.poll.records", "10")
                .setProperty("max.partition.fetch.bytes", "8192")
                .setValueOnlyDeserializer(new SimpleStringSchema())
                .build();
    }

    private static KafkaSink<String> sink(String broker, String name) {
        return KafkaSink.<String>builder()
                .setBootstrapServers(broker)
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix(name)
                .setProperty("linger.ms", "500")
                // The broker's maximum. The sink's default is above it.
                .setProperty("transaction.timeout.ms", "900000")
                .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                        .setTopic(name + "-output")
                        .setValueSerializationSchema(new SimpleStringSchema())
                        .build())
                .build();
    }

    /** Adds an input that ends at once, and one of which only the first subtask goes on. Their records are dropped. */
    private static void addBoundedInputs(StreamExecutionEnvironment env) {
        env.fromSequence(1, 10).name("ended").slotSharingGroup("bounded")
                .rebalance().sinkTo(new DiscardingSink<>()).name("drained");
        env.fromSource(new Work.OneSplit(), WatermarkStrategy.noWatermarks(), "uneven").slotSharingGroup("bounded")
                .rebalance().sinkTo(new DiscardingSink<>()).name("trickle");
    }

    private static final class Count extends KeyedProcessFunction<String, String, String> {
        private static final long serialVersionUID = 1;
        private static final long TIMER_MILLIS = 3000;

        private final String kind;
        private transient ValueState<Long> count;

        Count(String kind) {
            this.kind = kind;
        }

        @Override
        public void processElement(String record, Context context, Collector<String> output) throws Exception {
            if (count == null) {
                count = getRuntimeContext().getState(new ValueStateDescriptor<>("count", Types.LONG));
            }
            Long before = count.value();
            long after = before == null ? 1 : before + 1;
            count.update(after);
            if (kind.equals("timers")) {
                context.timerService().registerProcessingTimeTimer(System.currentTimeMillis() + TIMER_MILLIS);
            } else if (kind.equals("sleep") || kind.equals("bounded")) {
                Work.pause(1);
            }
            output.collect(record.substring(0, record.lastIndexOf(' ')) + " " + after);
        }

        @Override
        public void onTimer(long timestamp, OnTimerContext context, Collector<String> output) throws InterruptedException {
            Work.pause(1);
        }
    }
}
