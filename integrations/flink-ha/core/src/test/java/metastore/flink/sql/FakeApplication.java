package metastore.flink.sql;

import static org.assertj.core.api.Assertions.assertThat;

import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.runtime.client.DuplicateJobSubmissionException;
import org.apache.flink.runtime.client.JobExecutionException;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironmentFactory;
import org.apache.flink.streaming.api.graph.StreamGraph;
import org.apache.flink.table.catalog.Catalog;

/**
 * Runs a script with Flink's planner but without a cluster, and keeps what survives a JobManager: the journal, the jobs and
 * an external catalog. Each change of those is an event, after which a test can crash the JobManager.
 *
 * <p>A job is identified by its offset from the run's id. It runs until the script waits for it.
 */
final class FakeApplication implements Journal {
    private static final JobID RUN = new JobID(1000, 2000);
    /** The application whose main() runs. Flink instantiates {@link Warehouse}, so a test cannot pass it there. */
    static FakeApplication current;

    final Map<String, String> configuration = new HashMap<>(Map.of(Session.JOB_ID, RUN.toString(), Plan.RUNTIME_MODE, "batch"));
    final Catalog catalog = Warehouse.newCatalog();
    final Map<Integer, JobStatus> jobs = new HashMap<>();
    final Map<Integer, String> jobNames = new HashMap<>();
    /** The effects and the writes of the journal, over all executions of main(). */
    final List<String> events = new ArrayList<>();
    /** The events that a user can observe. */
    final List<String> effects = new ArrayList<>();
    /** The jobs that the last main() has submitted, including those that Flink already had. */
    final List<Integer> submitted = new ArrayList<>();
    boolean isCatalogDown;
    /** True to end main() at the first statement that asks for permission, as a check does. */
    boolean isHeld;
    /** True to choose job ids as Flink 2.3 does. */
    boolean derivesJobIds;
    RuntimeException lookupFailure;
    Exception submitFailure;
    Exception awaitFailure;

    private final String script;
    private Predicate<String> crashesAfter;
    private boolean hasCrashed;
    private int started;
    private int finished;
    private boolean expectsMore;

    /** Each statement has one line, so its number is also its line. */
    FakeApplication(String... statements) {
        script = String.join(";\n", statements);
    }

    /** Runs main() to its end on a new JobManager. */
    void run() throws Exception {
        runUntil(event -> false);
    }

    /** Runs main() on a new JobManager, which must reach the event. */
    void crashAfter(String event) throws Exception {
        runUntil(event::equals);
        assertThat(hasCrashed).as("main() reaches '%s' in %s", event, events).isTrue();
    }

    private void runUntil(Predicate<String> crash) throws Exception {
        crashesAfter = crash;
        hasCrashed = false;
        submitted.clear();
        current = this;
        Environment.install(own -> {
            Configuration merged = Configuration.fromMap(configuration);
            merged.addAll(own);
            return derivesJobIds ? new DerivingEnvironment(merged) : new Environment(merged);
        });
        try {
            Runner.run(script, this);
        } catch (Exception e) {
            if (!hasCrashed) {
                throw e;
            }
        } finally {
            Environment.uninstall();
            current = null;
        }
    }

    /** Records a change that has just been made outside the JobManager. */
    void effect(String effect) {
        effects.add(effect);
        event(effect);
    }

    private void event(String event) {
        assertThat(hasCrashed).as("'%s' follows the crash", event).isFalse();
        events.add(event);
        hasCrashed = crashesAfter.test(event);
        if (hasCrashed) {
            throw new IllegalStateException("the JobManager has crashed");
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
    public void awaitPermission(int line) {
        if (isHeld) {
            event("wait at " + line);
        }
    }

    @Override
    public void record(int started, int finished) {
        assertThat(finished).as("the last finished statement").isGreaterThanOrEqualTo(this.finished);
        this.started = started;
        this.finished = finished;
        event("statement " + started + (started == finished ? " finished" : " started"));
    }

    @Override
    public void expectMore() {
        expectsMore = true;
        event("expect more");
    }

    @Override
    public boolean expectsMore() {
        return expectsMore;
    }

    @Override
    public boolean has(JobID job) {
        return jobs.containsKey(offset(job));
    }

    @Override
    public void await(JobID id, JobClient client) throws Exception {
        int job = offset(id);
        assertThat(submitted).as("main() waits only for a job that it has submitted").contains(job);
        if (awaitFailure != null) {
            throw awaitFailure;
        }
        if (jobs.replace(job, JobStatus.RUNNING, JobStatus.FINISHED)) {
            effect("finish " + job);
        } else if (jobs.get(job) != JobStatus.FINISHED) {
            throw new JobExecutionException(id, "job " + job + " is " + jobs.get(job));
        }
    }

    private void submit(JobID id, StreamGraph graph) throws Exception {
        if (submitFailure != null) {
            throw submitFailure;
        }
        int job = offset(id);
        assertThat(submitted).as("main() submits a job once").doesNotContain(job);
        submitted.add(job);
        String sinks = graph.getStreamNodes().stream().filter(node -> node.getOutEdges().isEmpty())
                .map(node -> node.getOperatorName().replaceAll("^Sink: |\\[.*", "")).sorted().collect(Collectors.joining(", "));
        JobStatus known = jobs.putIfAbsent(job, JobStatus.RUNNING);
        if (known == null) {
            jobNames.put(job, graph.getJobName());
            effect("start " + job + ": " + sinks);
            return;
        }
        assertThat(sinks).as("a job that Flink has is not planned again").isEqualTo("nowhere");
        if (known != JobStatus.RUNNING) {
            throw DuplicateJobSubmissionException.ofGloballyTerminated(id);
        }
    }

    static JobID configuredId(StreamExecutionEnvironment environment) {
        return JobID.fromHexString(environment.getConfiguration().toMap().get(Session.JOB_ID));
    }

    static int offset(JobID job) {
        long offset = job.getLowerPart() - RUN.getLowerPart();
        assertThat(job.getUpperPart() - RUN.getUpperPart()).as("both halves of an id have one offset").isEqualTo(offset);
        return Math.toIntExact(offset);
    }

    /** Replaces the environment that a JobManager gives to main(). */
    private static class Environment extends StreamExecutionEnvironment {
        Environment(Configuration configuration) {
            super(configuration);
        }

        static void install(StreamExecutionEnvironmentFactory factory) {
            initializeContextEnvironment(factory);
        }

        static void uninstall() {
            resetContextEnvironment();
        }

        @Override
        public JobClient executeAsync(StreamGraph graph) throws Exception {
            current.submit(configuredId(this), graph);
            return (JobClient) Proxy.newProxyInstance(getClass().getClassLoader(), new Class<?>[] {JobClient.class},
                    (self, method, arguments) -> {
                        throw new AssertionError("the runner must ask the journal, but called " + method);
                    });
        }
    }

    private static final class DerivingEnvironment extends Environment {
        /** {@link Session} finds this field by its name. */
        private Runnable jobIdManager;

        DerivingEnvironment(Configuration configuration) {
            super(configuration);
        }
    }
}
