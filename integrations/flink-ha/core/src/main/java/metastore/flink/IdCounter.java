package metastore.flink;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.runtime.checkpoint.CheckpointIDCounter;

/** The next checkpoint id of a job. During a term nothing else writes it, so it is read only once. */
final class IdCounter implements CheckpointIDCounter {
    private static final long UNREAD = -1;

    private final Store store;
    private final Term term;
    private final String key;
    /** Volatile, so that Flink's main thread can read it while a write waits for the store. */
    private volatile long next = UNREAD;

    IdCounter(Store store, Term term, String key) {
        this.store = store;
        this.term = term;
        this.key = key;
    }

    @Override
    public synchronized void start() throws IOException {
        if (next == UNREAD) {
            Optional<Entry> stored = store.get(key);
            next = stored.isEmpty() ? INITIAL_CHECKPOINT_ID : Json.field(stored.get(), "next").asLong();
        }
    }

    @Override
    public synchronized CompletableFuture<Void> shutdown(JobStatus status) {
        try {
            if (status.isGloballyTerminalState()) {
                term.write(Json.delete(key));
            }
            return CompletableFuture.completedFuture(null);
        } catch (StoreException e) {
            return CompletableFuture.failedFuture(e);
        }
    }

    @Override
    public synchronized long getAndIncrement() throws IOException {
        start();
        long id = next;
        setCount(id + 1);
        return id;
    }

    @Override
    public long get() {
        try {
            if (next == UNREAD) {
                start();
            }
            return next;
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    @Override
    public synchronized void setCount(long id) throws IOException {
        term.write(Json.put(key, Json.record().put("next", id), 0));
        next = id;
    }
}
