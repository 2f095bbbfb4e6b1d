import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Random;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Creates the topics of {@code Enrich}, feeds it, and copies its committed output to DIR/output, until it is killed.
 *
 * <p>Arguments: {@code BROKER NAME DIR KIND}. DIR/rate has the records per second and the share of them that has key 0.
 * DIR/produced gets the number of records so far. The records of each key are numbered from 1.
 */
public final class Load {
    private static final Duration PERIOD = Duration.ofMillis(200);
    private static final int PARTITIONS = 12;
    private static final int KEYS = 6000;
    /** Four records, each in a batch of its own, fill a fetch. The quota would also count a batch that is cut off. */
    private static final String PADDING = "x".repeat(1960);
    /** Twenty records, with their share of a fetch's headers. */
    private static final double QUOTA_BYTES_PER_SECOND = 20 * 2070;

    private Load() {}

    public static void main(String[] args) throws Exception {
        Map<String, Object> broker = Map.of("bootstrap.servers", args[0]);
        Map<String, Object> sending = args[3].equals("quota") ? Map.of("bootstrap.servers", args[0], "batch.size", 0) : broker;
        Map<String, Object> committed =
                Map.of("bootstrap.servers", args[0], "isolation.level", "read_committed", "auto.offset.reset", "earliest");
        String input = args[1] + "-input";
        String output = args[1] + "-output";
        Path directory = Path.of(args[2]);
        try (Admin admin = Admin.create(broker)) {
            // One partition keeps the output of a key in order.
            var topics = List.of(new NewTopic(input, PARTITIONS, (short) 1), new NewTopic(output, 1, (short) 1));
            admin.createTopics(topics).all().get();
            var quota = List.of(new ClientQuotaAlteration.Op("consumer_byte_rate", QUOTA_BYTES_PER_SECOND));
            for (int subtask = 0; subtask < PARTITIONS; subtask++) {
                var client = new ClientQuotaEntity(Map.of(ClientQuotaEntity.CLIENT_ID, args[1] + "-quota-" + subtask));
                admin.alterClientQuotas(List.of(new ClientQuotaAlteration(client, quota))).all().get();
            }
        }
        try (var producer = new KafkaProducer<>(sending, new StringSerializer(), new StringSerializer());
                var consumer = new KafkaConsumer<>(committed, new StringDeserializer(), new StringDeserializer());
                var file = new PrintStream(directory.resolve("output").toFile())) {
            consumer.assign(List.of(new TopicPartition(output, 0)));
            Random random = new Random(1);
            long[] sequences = new long[KEYS];
            long produced = 0;
            double due = 0;
            for (long before = System.nanoTime(); ; ) {
                String[] rate = Files.readString(directory.resolve("rate")).split(" ");
                long now = System.nanoTime();
                due += Double.parseDouble(rate[0]) * (now - before) / 1e9;
                before = now;
                for (; produced < due; produced++) {
                    int key = random.nextDouble() < Double.parseDouble(rate[1]) ? 0 : random.nextInt(KEYS);
                    String record = key + " " + ++sequences[key] + " " + PADDING;
                    producer.send(new ProducerRecord<>(input, key % PARTITIONS, null, record));
                }
                Path written = Files.writeString(directory.resolve("produced.new"), Long.toString(produced));
                Files.move(written, directory.resolve("produced"), StandardCopyOption.ATOMIC_MOVE);
                for (ConsumerRecord<String, String> record : consumer.poll(PERIOD)) {
                    file.println(record.value());
                }
            }
        }
    }
}
