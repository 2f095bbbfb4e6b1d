import java.io.PrintStream;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Creates the topics of {@code Pipeline}, feeds it, and copies its committed output to a file, until it is killed.
 *
 * <p>Arguments: {@code BROKER KEYS FILE}. Each key gets about five records a second, numbered from 1.
 */
public final class Traffic {
    private static final Duration PERIOD = Duration.ofMillis(200);

    private Traffic() {}

    public static void main(String[] args) throws Exception {
        Map<String, Object> broker = Map.of("bootstrap.servers", args[0]);
        Map<String, Object> committed =
                Map.of("bootstrap.servers", args[0], "isolation.level", "read_committed", "auto.offset.reset", "earliest");
        int keys = Integer.parseInt(args[1]);
        try (Admin admin = Admin.create(broker)) {
            // One partition keeps the output of a key in order, whichever task wrote it.
            admin.createTopics(List.of(new NewTopic("input", 2, (short) 1), new NewTopic("output", 1, (short) 1))).all().get();
        }
        try (var producer = new KafkaProducer<>(broker, new StringSerializer(), new StringSerializer());
                var consumer = new KafkaConsumer<>(committed, new StringDeserializer(), new StringDeserializer());
                var file = new PrintStream(args[2])) {
            consumer.assign(List.of(new TopicPartition("output", 0)));
            for (long sequence = 1; ; sequence++) {
                for (int key = 0; key < keys; key++) {
                    String record = key + " " + sequence + " " + System.currentTimeMillis();
                    producer.send(new ProducerRecord<>("input", key % 2, null, record)).get();
                }
                for (ConsumerRecord<String, String> record : consumer.poll(PERIOD)) {
                    file.println(record.value());
                }
            }
        }
    }
}
