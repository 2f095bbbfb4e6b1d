import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.SplittableRandom;
import org.apache.flink.api.common.functions.RichFilterFunction;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.api.common.state.ListState;
import org.apache.flink.api.common.state.ListStateDescriptor;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Counts the numbers 1, 2, 3 and so on, and reports any that is not the next one.
 *
 * <p>Arguments: {@code FILE VERSION [CHECKPOINT_MILLIS [STATE_MIB]]}. Each line of the file is
 * {@code VERSION TASK EVENT COUNT MILLIS}. A version that starts with "crash" fails in every task, and one that starts
 * with "alien" cannot use the state of the others. With "wide", the numbers then go to a filter with the run's
 * parallelism, and with "wide-fast" they do so at full speed. That filter keeps STATE_MIB of keyed state. The interval
 * of checkpoints is 1 s by default, and 0 turns them off.
 */
public final class Tally {
    private Tally() {}

    public static void main(String[] args) throws Exception {
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        long interval = args.length > 2 ? Long.parseLong(args[2]) : 1000;
        long blocks = args.length > 3 ? (Long.parseLong(args[3]) << 20) / Ballast.BLOCK_BYTES : 0;
        if (interval > 0) {
            env.enableCheckpointing(interval);
        }
        String uid = args[1].startsWith("alien") ? "alien" : "count";
        var numbers = env.fromSequence(1, Long.MAX_VALUE - 1).uid("numbers").setParallelism(1);
        var counted = numbers.filter(new Count(args[0], args[1])).uid(uid).setParallelism(1);
        if (args[1].startsWith("wide")) {
            numbers.setMaxParallelism(1);
            counted.setMaxParallelism(1);
            var filtered = blocks == 0
                    ? counted.rebalance().filter(it -> false)
                    : counted.keyBy(number -> number % blocks, Types.LONG).filter(new Ballast(args[0], blocks)).uid("ballast");
            filtered.print();
        } else {
            counted.print().setParallelism(1);
        }
        env.execute("tally");
    }

    /**
     * Stores an incompressible block for each of the first numbers. Every later number reads one block and verifies it.
     * If FILE.ballast exists, each task adds the time of its first number to it.
     */
    private static final class Ballast extends RichFilterFunction<Long> {
        static final int BLOCK_BYTES = 256 << 10;
        private static final long serialVersionUID = 1;

        private final String file;
        private final long blocks;
        private transient ValueState<byte[]> block;

        Ballast(String file, long blocks) {
            this.file = file;
            this.blocks = blocks;
        }

        @Override
        public boolean filter(Long number) throws IOException {
            if (block == null) {
                block = getRuntimeContext().getState(new ValueStateDescriptor<>("block", byte[].class));
                Path starts = Path.of(file + ".ballast");
                if (Files.exists(starts)) {
                    Files.writeString(starts, System.currentTimeMillis() + "\n", StandardOpenOption.APPEND);
                }
            }
            byte[] expected = new byte[BLOCK_BYTES];
            new SplittableRandom(number % blocks).nextBytes(expected);
            if (number <= blocks) {
                block.update(expected);
            } else if (!Arrays.equals(block.value(), expected)) {
                String line = "ballast 0 wrong " + number + " " + System.currentTimeMillis() + "\n";
                Files.writeString(Path.of(file), line, StandardOpenOption.APPEND);
            }
            return false;
        }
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
