import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.connector.source.SourceReader;
import org.apache.flink.api.connector.source.SourceReaderContext;
import org.apache.flink.api.connector.source.SplitEnumerator;
import org.apache.flink.api.connector.source.SplitEnumeratorContext;
import org.apache.flink.api.connector.source.lib.NumberSequenceSource;
import org.apache.flink.api.connector.source.lib.util.IteratorSourceEnumerator;
import org.apache.flink.api.connector.source.util.ratelimit.RateLimitedSourceReader;
import org.apache.flink.api.connector.source.util.ratelimit.RateLimiterStrategy;
import org.apache.flink.streaming.api.functions.async.AsyncFunction;
import org.apache.flink.streaming.api.functions.async.ResultFuture;
import org.apache.flink.table.functions.ScalarFunction;

/** The functions of the autoscaled jobs. They wait instead of computing, so their capacity is known and needs no CPU. */
public final class Work {
    private static final long MILLIS_PER_RECORD = 50;

    private Work() {}

    static void pause(long records) throws InterruptedException {
        Thread.sleep(records * MILLIS_PER_RECORD);
    }

    /** Responds to each request after half a second. */
    static final class Lookup implements AsyncFunction<String, String> {
        static final int IN_FLIGHT = 10;
        private static final long serialVersionUID = 1;

        @Override
        public void asyncInvoke(String record, ResultFuture<String> result) {
            CompletableFuture.delayedExecutor(IN_FLIGHT * MILLIS_PER_RECORD, TimeUnit.MILLISECONDS, Runnable::run)
                    .execute(() -> result.complete(List.of(record)));
        }
    }

    /** Waits while DIR/down exists. While DIR/limited exists, the subtasks of a TaskManager share one connection. */
    static final class Database implements MapFunction<String, String> {
        private static final long serialVersionUID = 1;
        private static final Lock CONNECTION = new ReentrantLock(true);

        private final String directory;

        Database(String directory) {
            this.directory = directory;
        }

        @Override
        public String map(String record) throws InterruptedException {
            while (Files.exists(Path.of(directory, "down"))) {
                pause(10);
            }
            Lock connection = Files.exists(Path.of(directory, "limited")) ? CONNECTION : new ReentrantLock();
            connection.lockInterruptibly();
            try {
                pause(1);
            } finally {
                connection.unlock();
            }
            return record;
        }
    }

    /** Takes the time for the records of a window when that fires, and returns their count. */
    public static final class Score extends ScalarFunction {
        private static final long serialVersionUID = 1;

        public Long eval(Long records) throws InterruptedException {
            pause(records);
            return records;
        }
    }

    /** Gives one subtask ten numbers a second, and the others nothing, as a source does that has one large file. */
    static final class OneSplit extends NumberSequenceSource {
        private static final long serialVersionUID = 1;

        OneSplit() {
            super(1, Integer.MAX_VALUE);
        }

        @Override
        @SuppressWarnings("unchecked")
        public SourceReader<Long, NumberSequenceSplit> createReader(SourceReaderContext context) {
            var limiter = RateLimiterStrategy.perSecond(10).createRateLimiter(1);
            return new RateLimitedSourceReader<>(super.createReader(context), limiter);
        }

        @Override
        public SplitEnumerator<NumberSequenceSplit, Collection<NumberSequenceSplit>> createEnumerator(
                SplitEnumeratorContext<NumberSequenceSplit> context) {
            return new IteratorSourceEnumerator<>(context, List.of(new NumberSequenceSplit("all", getFrom(), getTo())));
        }
    }
}
