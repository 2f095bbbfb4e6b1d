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
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Counts the records of each key in the topic "input", and writes them to "output" exactly once.
 *
 * <p>Arguments: {@code BROKER VERSION}. A record {@code KEY SEQUENCE MILLIS} becomes {@code KEY SEQUENCE MILLIS COUNT VERSION}.
 * The version "broken" writes records like any other, and fails at its first checkpoint, so none of them may be committed.
 */
public final class Pipeline {
    private Pipeline() {}

    public static void main(String[] args) throws Exception {
        KafkaSource<String> source = KafkaSource.<String>builder()
                .setBootstrapServers(args[0])
                .setTopics("input")
                .setStartingOffsets(OffsetsInitializer.earliest())
                .setValueOnlyDeserializer(new SimpleStringSchema())
                .build();
        KafkaSink<String> sink = KafkaSink.<String>builder()
                .setBootstrapServers(args[0])
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix("pipeline")
                // The broker's maximum. The sink's default is above it.
                .setProperty("transaction.timeout.ms", "900000")
                .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                        .setTopic("output")
                        .setValueSerializationSchema(new SimpleStringSchema())
                        .build())
                .build();
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        env.fromSource(source, WatermarkStrategy.noWatermarks(), "input").uid("input")
                .keyBy(record -> record.split(" ")[0], Types.STRING)
                .map(new Count(args[1])).uid("count")
                .sinkTo(sink).uid("output");
        env.execute("pipeline");
    }

    private static final class Count extends RichMapFunction<String, String> implements CheckpointedFunction {
        private static final long serialVersionUID = 1;

        private final String version;
        private transient ValueState<Long> count;

        Count(String version) {
            this.version = version;
        }

        @Override
        public void initializeState(FunctionInitializationContext context) {
            count = context.getKeyedStateStore().getState(new ValueStateDescriptor<>("count", Types.LONG));
        }

        @Override
        public String map(String record) throws Exception {
            Long before = count.value();
            long after = before == null ? 1 : before + 1;
            count.update(after);
            return record + " " + after + " " + version;
        }

        @Override
        public void snapshotState(FunctionSnapshotContext context) {
            if (version.equals("broken")) {
                throw new IllegalStateException("this version fails at its first checkpoint");
            }
        }
    }
}
