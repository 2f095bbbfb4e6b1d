package metastore.flink;

import java.io.IOException;
import java.util.Optional;
import metastore.flink.sql.Journal;
import org.apache.flink.api.common.JobID;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.runtime.jobmaster.JobResult;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/** Keeps the progress of an application's SQL script in the store. Its jobs need no entry, because their results are retained. */
final class ScriptJournal implements Journal {
    private static final long POLL_MILLIS = 200;

    private final Backend backend;
    private final Term term;
    private final DirtyResults<JobResult> results;
    private int started;
    private int finished;
    private boolean expectsMore;

    ScriptJournal(Backend backend) throws IOException {
        this.backend = backend;
        term = backend.election.term();
        results = backend.results(backend.keys.jobResults());
        Optional<Entry> entry = backend.store.get(backend.keys.script());
        if (entry.isPresent()) {
            started = Json.field(entry.get(), "started").asInt();
            finished = Json.field(entry.get(), "finished").asInt();
            expectsMore = Json.field(entry.get(), "expects_more").asBoolean();
        }
    }

    @Override
    public int started() {
        return started;
    }

    @Override
    public int finished() {
        return finished;
    }

    @Override
    public void awaitPermission(int line) throws IOException {
        if (backend.hold.isPresent()) {
            backend.hold.get().await("the statement in line " + line + " has a lasting effect, and must run first");
        }
    }

    @Override
    public void record(int started, int finished) throws IOException {
        this.started = started;
        this.finished = finished;
        write();
    }

    @Override
    public void expectMore() throws IOException {
        expectsMore = true;
        backend.report.expectMore();
        write();
    }

    @Override
    public boolean expectsMore() {
        return expectsMore;
    }

    /** Flink stores a job's result before it deletes the plan, so the plan is read first. */
    @Override
    public boolean has(JobID job) throws IOException {
        return backend.store.get(backend.keys.plans() + job).isPresent() || results.has(job);
    }

    /** Flink reports the end of a job before it stores the result. Until then, a new JobManager would run the job again. */
    @Override
    public void await(JobID job, JobClient client) throws Exception {
        while (!results.has(job)) {
            Thread.sleep(POLL_MILLIS);
        }
        results.get(job).toJobExecutionResult(Thread.currentThread().getContextClassLoader());
    }

    private void write() throws IOException {
        JsonNode record = Json.record().put("started", started).put("finished", finished).put("expects_more", expectsMore);
        term.write(Json.put(backend.keys.script(), record, 0));
    }
}
