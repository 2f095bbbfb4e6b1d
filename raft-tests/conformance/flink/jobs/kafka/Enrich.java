import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Counts the records of each key in the topic NAME-input, sleeps for each, and writes them to NAME-output exactly once.
 *
 * <p>Arguments: {@code BROKER NAME SLEEP_MILLIS}. A record {@code KEY SEQUENCE PADDING} becomes {@code KEY SEQUENCE COUNT}. The
 * sink is fixed at a parallelism of 1.
 */
public final class Enrich {
    private Enrich() {}

    public static void main(String[] args) throws Exception {
        KafkaSource<String> source = KafkaSource.<String>builder()
                .setBootstrapServers(args[0])
                .setTopics(args[1] + "-input")
                .setStartingOffsets(OffsetsInitializer.earliest())
                // The default buffers would hold minutes of this slow input, and the consumer's lag would be as old.
                .setProperty("max.poll.records", "10")
                .setProperty("max.partition.fetch.bytes", "8192")
                .setValueOnlyDeserializer(new SimpleStringSchema())
                .build();
        KafkaSink<String> sink = KafkaSink.<String>builder()
                .setBootstrapServers(args[0])
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix(args[1])
                .setProperty("linger.ms", "500")
                // The broker's maximum. The sink's default is above it.
                .setProperty("transaction.timeout.ms", "900000")
                .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                        .setTopic(args[1] + "-output")
                        .setValueSerializationSchema(new SimpleStringSchema())
                        .build())
                .build();
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        env.fromSource(source, WatermarkStrategy.noWatermarks(), "input").uid("input")
                .keyBy(record -> record.substring(0, record.indexOf(' ')), Types.STRING)
                .map(new Count(Long.parseLong(args[2]))).uid("enrich").name("enrich")
                .rebalance()
                .sinkTo(sink).uid("output").name("output").setParallelism(1);
        env.execute(args[1]);
    }

    private static final class Count extends RichMapFunction<String, String> {
        private static final long serialVersionUID = 1;

        private final long sleepMillis;
        private transient ValueState<Long> count;

        Count(long sleepMillis) {
            this.sleepMillis = sleepMillis;
        }

        @Override
        public String map(String record) throws Exception {
            if (count == null) {
                count = getRuntimeContext().getState(new ValueStateDescriptor<>("count", Types.LONG));
            }
            Long before = count.value();
            long after = before == null ? 1 : before + 1;
            count.update(after);
            Thread.sleep(sleepMillis);
            return record.substring(0, record.lastIndexOf(' ')) + " " + after;
        }
    }
}
