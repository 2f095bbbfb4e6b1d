package metastore.flink;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.datastream.SingleOutputStreamOperator;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;
import org.apache.flink.streaming.api.graph.StreamGraph;
import org.apache.flink.table.api.bridge.java.StreamStatementSet;
import org.apache.flink.table.api.bridge.java.StreamTableEnvironment;

/** Builds the jobs of pairs.txt, which describes their notation. */
final class Programs {
    private Programs() {}

    static StreamGraph build(String program, String checkpoints) {
        Map<String, String> settings = new HashMap<>(Map.of(
                "state.checkpoints.dir", checkpoints, "execution.checkpointing.interval", "1 h", "restart-strategy.type", "none",
                "execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION"));
        List<String> words = List.of(program.replaceFirst("SELECT.*", "").trim().split(" +"));
        words.stream().filter(word -> word.contains("=")).forEach(word -> settings.put(word.split("=")[0], word.split("=")[1]));
        StreamExecutionEnvironment environment = new StreamExecutionEnvironment(Configuration.fromMap(settings));
        if (program.contains("SELECT")) {
            addQueries(environment, program.substring(program.indexOf("SELECT")).split(";"));
        } else {
            addOperators(environment, words);
        }
        return environment.getStreamGraph();
    }

    private static void addQueries(StreamExecutionEnvironment environment, String[] queries) {
        StreamTableEnvironment tables = StreamTableEnvironment.create(environment);
        for (String name : List.of("a", "b")) {
            tables.executeSql("CREATE TABLE " + name + " (k INT, n INT, t AS PROCTIME()) WITH ('connector' = 'datagen', "
                    + "'rows-per-second' = '200', 'fields.k.min' = '0', 'fields.k.max' = '9')");
        }
        tables.executeSql("CREATE TABLE nowhere (k INT, n BIGINT) WITH ('connector' = 'blackhole')");
        StreamStatementSet inserts = tables.createStatementSet();
        for (String query : queries) {
            inserts.addInsertSql("INSERT INTO nowhere " + query);
        }
        inserts.attachAsDataStream();
    }

    private static void addOperators(StreamExecutionEnvironment environment, List<String> words) {
        SingleOutputStreamOperator<Long> last = environment.fromSequence(1, Long.MAX_VALUE - 1);
        for (String word : words) {
            String value = word.substring(word.indexOf(':') + 1);
            switch (word.contains("=") ? "source" : word.split(":")[0]) {
                case "source" -> { }
                case "uid" -> last.uid(value);
                case "hash" -> last.setUidHash(value);
                case "parallelism" -> last.setParallelism(Integer.parseInt(value));
                case "max" -> last.setMaxParallelism(Integer.parseInt(value));
                case "group" -> last.slotSharingGroup(value);
                default -> last = operator(last, word).name(word);
            }
        }
        last.sinkTo(new DiscardingSink<>());
    }

    private static SingleOutputStreamOperator<Long> operator(DataStream<Long> input, String name) {
        return switch (name) {
            case "filter" -> input.filter(Programs::slowly);
            case "shuffled" -> input.rebalance().filter(Programs::slowly);
            case "sum" -> input.keyBy(number -> number % 8, Types.LONG).reduce(Long::sum);
            case "sum-by-text" -> input.keyBy(number -> "key" + number % 8, Types.STRING).reduce(Long::sum);
            case "keyed-filter" -> input.keyBy(number -> number % 8, Types.LONG).filter(number -> true);
            default -> throw new IllegalArgumentException(name);
        };
    }

    private static boolean slowly(long number) throws InterruptedException {
        Thread.sleep(number % 20 == 0 ? 5 : 0);
        return true;
    }
}
