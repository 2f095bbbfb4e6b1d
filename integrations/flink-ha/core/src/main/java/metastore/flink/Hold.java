package metastore.flink;

import java.io.IOException;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import javax.annotation.Nullable;
import org.apache.flink.api.common.JobID;
import org.apache.flink.runtime.leaderelection.LeaderContender;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.util.function.RunnableWithException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Holds back the job of an application that was started while its deployment's previous job still runs, until a
 * dispatcher releases it and names its state.
 *
 * <p>Flink creates a job's scheduler only when the job is elected, so the election is what waits. The job's plan is
 * stored after that, with its state. A JobManager that dies earlier leaves nothing to recover.
 */
final class Hold implements AutoCloseable {
    private static final Logger LOG = LoggerFactory.getLogger(Hold.class);

    private final Election election;
    private final GraphReport report;
    /** Completes with the path of the job's state. */
    private final CompletableFuture<Optional<String>> released = new CompletableFuture<>();
    /** What stores the plan of each job that was submitted before the release. */
    private final Map<JobID, RunnableWithException> unstored = new ConcurrentHashMap<>();
    private final Watch watch;

    Hold(Store store, Election election, GraphReport report) {
        this.election = election;
        this.report = report;
        watch = new Watch(store, store.keys.start(), snapshot -> snapshot.entries.values().forEach(this::observe));
        released.thenRunAsync(watch::close);
    }

    /** Returns the path of the state that the job starts from. Valid only after the release. */
    @Nullable
    String path() {
        if (!released.isDone()) {
            throw new IllegalStateException("the job is still held back");
        }
        return released.join().orElse(null);
    }

    boolean isReleased() {
        return released.isDone();
    }

    /** Stores the plan of a job, now or just before the job is elected. */
    void store(JobID job, RunnableWithException put) throws Exception {
        if (released.isDone()) {
            unstored.remove(job);
            put.run();
        } else {
            unstored.put(job, put);
        }
    }

    /** Blocks until the release. The node learns from the leader key that nothing more can be done before it. */
    void await(String reason) throws IOException {
        if (!isReleased()) {
            report.unplanned(reason);
        }
        await(new CompletableFuture<>());
    }

    /** Returns a contender that passes the leadership on to that of the job only after the release. */
    LeaderContender delay(JobID job, LeaderContender contender) {
        return new Delayed(job, contender);
    }

    @Override
    public void close() {
        watch.close();
    }

    static void startThread(Runnable task) {
        Thread thread = new Thread(task, "metastore-hold");
        thread.setDaemon(true);
        thread.start();
    }

    private void observe(Entry start) {
        JsonNode record = Json.parse(start.value);
        // Anything else must not pass for a start without state.
        if (record.path("v").asInt() == 1 && record.has("path")) {
            released.complete(Optional.ofNullable(record.get("path").textValue()));
        } else {
            LOG.error("Ignoring the unreadable record {}.", start.key);
        }
    }

    private void await(CompletableFuture<Void> revoked) throws IOException {
        if (released.isDone()) {
            return;
        }
        LOG.info("Waiting for the deployment's previous job to end.");
        try {
            CompletableFuture.anyOf(released, revoked, report.written()).get();
            Classes.loadForLeader(() -> released.isDone() || revoked.isDone());
            election.term().announceWait();
            CompletableFuture.anyOf(released, revoked).get();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new IOException("interrupted while the job was held back", e);
        } catch (ExecutionException e) {
            throw new IOException(e);
        }
    }

    /** Flink calls it under a lock, so each call continues on another thread, in order. */
    private final class Delayed implements LeaderContender {
        private final JobID job;
        private final LeaderContender contender;
        private CompletableFuture<Void> calls = CompletableFuture.completedFuture(null);
        private CompletableFuture<Void> revoked = new CompletableFuture<>();

        Delayed(JobID job, LeaderContender contender) {
            this.job = job;
            this.contender = contender;
        }

        @Override
        public synchronized void grantLeadership(UUID session) {
            CompletableFuture<Void> own = new CompletableFuture<>();
            revoked = own;
            Term term = election.term();
            enqueue(() -> grant(session, term, own));
        }

        @Override
        public synchronized void revokeLeadership() {
            revoked.complete(null);
            enqueue(contender::revokeLeadership);
        }

        @Override
        public void handleError(Exception error) {
            contender.handleError(error);
        }

        private void grant(UUID session, Term term, CompletableFuture<Void> ended) {
            try {
                await(ended);
                if (ended.isDone()) {
                    return;
                }
                RunnableWithException put = unstored.remove(job);
                if (put != null) {
                    put.run();
                }
                contender.grantLeadership(session);
            } catch (Exception e) {
                // The next term runs main() again.
                if (term.isActive() && !ended.isDone()) {
                    contender.handleError(e);
                }
            }
        }

        private void enqueue(Runnable call) {
            calls = calls.thenRunAsync(call, Hold::startThread);
        }
    }
}
