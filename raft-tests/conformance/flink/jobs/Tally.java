import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.flink.api.common.functions.RichFilterFunction;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.api.common.state.ListState;
import org.apache.flink.api.common.state.ListStateDescriptor;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Counts the numbers 1, 2, 3 and so on, and reports any that is not the next one.
 *
 * <p>Arguments: {@code FILE VERSION}. Each line of the file is {@code VERSION TASK EVENT COUNT MILLIS}. A version that
 * starts with "crash" fails in every task, and one that starts with "alien" cannot use the state of the others. With
 * "wide", the numbers then go to a filter with the run's parallelism, and with "wide-fast" they do so at full speed.
 */
public final class Tally {
    private Tally() {}

    public static void main(String[] args) throws Exception {
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        int width = env.getParallelism();
        env.setParallelism(1);
        env.enableCheckpointing(1000);
        String uid = args[1].startsWith("alien") ? "alien" : "count";
        var numbers = env.fromSequence(1, Long.MAX_VALUE - 1).uid("numbers");
        var counted = numbers.filter(new Count(args[0], args[1])).uid(uid);
        if (args[1].startsWith("wide")) {
            numbers.setMaxParallelism(1);
            counted.setMaxParallelism(1).rebalance().filter(it -> false).setParallelism(width).print().setParallelism(width);
        } else {
            counted.print();
        }
        env.execute("tally");
    }

    private static final class Count extends RichFilterFunction<Long> implements CheckpointedFunction, CheckpointListener {
        private static final long serialVersionUID = 1;

        private final String file;
        private final String version;
        private final Map<Long, Long> pending = new HashMap<>();
        private transient ListState<Long> state;
        private transient long task;
        private transient long count;
        private transient long lastMillis;

        Count(String file, String version) {
            this.file = file;
            this.version = version;
        }

        @Override
        public void initializeState(FunctionInitializationContext context) throws Exception {
            if (version.startsWith("crash")) {
                throw new IllegalStateException("this version always crashes");
            }
            task = System.nanoTime();
            state = context.getOperatorStateStore().getListState(new ListStateDescriptor<>("count", Long.class));
            for (long saved : state.get()) {
                count = saved;
            }
        }

        @Override
        public boolean filter(Long number) throws Exception {
            if (lastMillis == 0) {
                log("first", count, System.currentTimeMillis());
            }
            lastMillis = System.currentTimeMillis();
            if (number != ++count) {
                log("wrong", count, lastMillis);
            }
            if (!version.startsWith("wide-fast")) {
                Thread.sleep(5);
            }
            return version.startsWith("wide");
        }

        @Override
        public void snapshotState(FunctionSnapshotContext context) throws Exception {
            state.update(List.of(count));
            pending.put(context.getCheckpointId(), count);
            log("snapshot", count, System.currentTimeMillis());
        }

        @Override
        public void notifyCheckpointComplete(long id) throws IOException {
            if (pending.containsKey(id)) {
                log("complete", pending.remove(id), System.currentTimeMillis());
            }
        }

        @Override
        public void close() throws IOException {
            if (lastMillis != 0) {
                log("last", count, lastMillis);
            }
        }

        private void log(String event, long counted, long millis) throws IOException {
            String line = version + " " + task + " " + event + " " + counted + " " + millis + "\n";
            Files.writeString(Path.of(file), line, StandardOpenOption.CREATE, StandardOpenOption.APPEND);
        }
    }
}
