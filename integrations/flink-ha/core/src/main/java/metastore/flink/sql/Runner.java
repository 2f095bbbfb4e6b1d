package metastore.flink.sql;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import javax.annotation.Nullable;
import metastore.flink.sql.Statement.Kind;
import org.apache.flink.api.common.JobID;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.runtime.client.DuplicateJobSubmissionException;
import org.apache.flink.table.api.TableResult;
import org.apache.flink.table.api.ValidationException;
import org.apache.flink.table.api.config.TableConfigOptions;
import org.apache.flink.table.api.internal.TableEnvironmentImpl;
import org.apache.flink.table.operations.CreateTableASOperation;
import org.apache.flink.table.operations.ModifyOperation;
import org.apache.flink.table.operations.Operation;
import org.apache.flink.table.operations.ReplaceTableAsOperation;
import org.apache.flink.table.operations.StatementSetOperation;
import org.apache.flink.table.operations.ddl.CreateTableOperation;
import org.apache.flink.util.ExceptionUtils;
import org.apache.flink.util.TemporaryClassLoaderContext;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Executes the steps of a script. After a failover, it rebuilds the session and continues with the first unfinished step.
 *
 * <p>The first job has the run's id. The others add a number to both halves of it, which makes the node count them as the run's.
 */
public final class Runner {
    private static final Logger LOG = LoggerFactory.getLogger(Runner.class);
    private static final String EMPTY_JOB = "SQL script";

    private final Map<String, String> run;
    private final Journal journal;
    private final Plan plan;
    private final Session session;
    private final JobID runId;
    private final boolean isRecovered;
    /** The parsed statements of the job that is submitted next. */
    private final List<ModifyOperation> held = new ArrayList<>();

    private Runner(Plan plan, Map<String, String> run, JobID runId, Journal journal) throws IOException {
        this.plan = plan;
        this.run = run;
        this.runId = runId;
        this.journal = journal;
        session = new Session(run, plan.steps.isEmpty() ? Map.of() : plan.steps.get(0).settings);
        isRecovered = journal.has(runId);
    }

    /** Returns when the last job is submitted, and all steps before it have finished. */
    public static void run(String script, Journal journal) throws Exception {
        Map<String, String> run = Session.runConfiguration();
        JobID runId = Optional.ofNullable(run.get(Session.JOB_ID)).map(JobID::fromHexString).orElseGet(JobID::new);
        if (journal.has(runId) && !journal.expectsMore()) {
            // Nothing follows this job. It needs no session, so a catalog that is down cannot keep it from recovering.
            submitEmptyJob(runId, EMPTY_JOB);
            return;
        }
        Plan plan = new Plan(Splitter.split(Placeholders.withDueTime(script, run)), run, new Syntax(run));
        Runner runner = new Runner(plan, run, runId, journal);
        try (TemporaryClassLoaderContext ignored = TemporaryClassLoaderContext.of(runner.session.classLoader())) {
            runner.runSteps();
        }
    }

    private void runSteps() throws Exception {
        for (Step step : plan.steps) {
            at(step.first(), () -> step.isJob() ? runJob(step) : runStatement(step));
        }
        if (plan.jobs == 0) {
            // A run is complete when its job is.
            submitEmptyJob(runId, EMPTY_JOB);
        }
    }

    private Void runJob(Step step) throws Exception {
        JobID id = step.job == 0 ? runId : derivedId(step.job);
        JobClient client;
        if (journal.has(id)) {
            for (Statement statement : step.statements) {
                if (statement.fillsNewTable()) {
                    restoreDefinition(step, statement);
                }
            }
            client = step.isHeld ? null : submitEmptyJob(id, EMPTY_JOB);
        } else {
            client = submit(step, id);
        }
        if (!step.isHeld && plan.waitsFor(step.job)) {
            journal.await(id, client);
        }
        return null;
    }

    @Nullable
    private JobClient submit(Step step, JobID id) throws Exception {
        TableEnvironmentImpl tables = session.tables(step.settings, !held.isEmpty());
        if (step.kind == Kind.INSERT) {
            for (Statement statement : step.statements) {
                held.addAll(at(statement, () -> inserts(tables, statement)));
            }
        }
        if (step.isHeld) {
            return null;
        }
        String name = step.settings.getOrDefault("pipeline.name", run.getOrDefault("pipeline.name", "line " + step.first().line));
        session.nameJob(id, plan.waitsFor(0) ? numbered(name, step.job) : null);
        if (step.job == 0 && plan.hasWorkAfter(0)) {
            journal.expectMore();
        }
        List<ModifyOperation> inserts = List.copyOf(held);
        held.clear();
        if (step.kind != Kind.JOB) {
            return tables.executeInternal(inserts).getJobClient().orElseThrow();
        }
        Operation operation = parse(tables, step.first());
        awaitPermission(tables, step.first(), operation);
        return tables.executeInternal(operation).getJobClient().orElseThrow();
    }

    /** Flink creates or replaces the table of a job, and writes a compiled plan, before it submits that job. */
    private void awaitPermission(TableEnvironmentImpl tables, Statement statement, Operation job) throws Exception {
        Operation definition = Definitions.withoutJob(job);
        if (statement.startsWith("COMPILE") || definition != job && !isOfSession(tables, statement, definition)) {
            journal.awaitPermission(statement.line);
        }
    }

    /** Creates the table of a CREATE TABLE AS at once, so that later statements of the same job can read it. */
    private List<ModifyOperation> inserts(TableEnvironmentImpl tables, Statement statement) throws Exception {
        Operation operation = parse(tables, statement);
        if (operation instanceof StatementSetOperation) {
            List<ModifyOperation> set = ((StatementSetOperation) operation).getOperations();
            for (ModifyOperation member : set) {
                awaitPermission(tables, statement, member);
            }
            return set;
        }
        boolean isAtomic = tables.getConfig().get(TableConfigOptions.TABLE_RTAS_CTAS_ATOMICITY_ENABLED);
        if (!(operation instanceof CreateTableASOperation) || isAtomic) {
            awaitPermission(tables, statement, operation);
            return List.of((ModifyOperation) operation);
        }
        CreateTableOperation create = ((CreateTableASOperation) operation).getCreateTableOperation();
        if (isOfSession(tables, statement, create)) {
            tables.executeInternal(create);
        } else if (statement.number > journal.finished() && !Definitions.existsAlready(create, tables.getCatalogManager())) {
            journaled(statement, () -> tables.executeInternal(create));
        }
        return List.of(((CreateTableASOperation) operation).toSinkModifyOperation(tables.getCatalogManager()));
    }

    private Void runStatement(Step step) throws Exception {
        Statement statement = step.first();
        boolean isDone = statement.number <= journal.finished() || hasLaterJob(step);
        if (isDone && step.kind == Kind.DEFINITION) {
            restoreDefinition(step, statement);
        } else if (step.kind == Kind.ACTION) {
            act(step, isDone);
        } else if (!isDone || step.kind == Kind.SESSION) {
            TableEnvironmentImpl tables = session.tables(step.settings, !held.isEmpty());
            Operation operation = parse(tables, statement);
            if (step.kind == Kind.REPORT) {
                tables.executeInternal(operation).print();
            } else if (step.kind == Kind.SESSION || isOfSession(tables, statement, operation)) {
                if (statement.startsWith("(CREATE|ALTER|DROP) CATALOG") && session.storesCatalogs) {
                    journal.awaitPermission(statement.line);
                }
                tables.executeInternal(operation);
            } else if (!Definitions.existsAlready(operation, tables.getCatalogManager())) {
                journaled(statement, () -> tables.executeInternal(operation));
            }
        }
        return null;
    }

    /** True if the first job that is submitted after this step exists. */
    private boolean hasLaterJob(Step step) throws IOException {
        if (!isRecovered) {
            return false;
        }
        Optional<Step> next = plan.steps.stream().filter(later -> later.isJob() && later.first().number > step.first().number)
                .findFirst();
        return next.isPresent() && (next.get().job == 0 || journal.has(derivedId(next.get().job)));
    }

    private void act(Step step, boolean isDone) throws Exception {
        Statement statement = step.first();
        JobID id = derivedId(-statement.number);
        if (step.needsFirstJob) {
            journal.expectMore();
            journal.await(runId, submitEmptyJob(runId, numbered(EMPTY_JOB, 0)));
        }
        if (isDone) {
            return;
        }
        if (journal.started() == statement.number && statement.startsWith("CALL|ANALYZE")) {
            throw new ScriptException(statement.line, "the JobManager was lost during this statement, so its outcome is unknown");
        }
        journaled(statement, () -> {
            if (journal.has(id)) {
                journal.await(id, submitEmptyJob(id, EMPTY_JOB));
                return null;
            }
            TableEnvironmentImpl tables = session.tables(step.settings, !held.isEmpty());
            Operation operation = parse(tables, statement);
            if (statement.mayStartJob()) {
                // A procedure creates its own environment.
                session.nameJob(statement.startsWith("CALL") && isRecovered && session.derivesJobIds() ? runId : id, null);
            }
            TableResult result = tables.executeInternal(operation);
            if (result.getJobClient().isPresent()) {
                journal.await(id, result.getJobClient().get());
            } else if (statement.startsWith("CALL")) {
                result.print();
            }
            return null;
        });
    }

    private void journaled(Statement statement, Callable<?> effect) throws Exception {
        journal.awaitPermission(statement.line);
        journal.record(statement.number, journal.finished());
        effect.call();
        journal.record(statement.number, statement.number);
    }

    /** Repeats what a finished statement has defined in the session, and nothing else of it. */
    private void restoreDefinition(Step step, Statement statement) throws Exception {
        TableEnvironmentImpl tables = session.tables(step.settings, !held.isEmpty());
        try {
            Operation parsed = parse(tables, statement);
            Operation operation = Definitions.withoutJob(parsed);
            if (isOfSession(tables, statement, operation)) {
                if (parsed instanceof ReplaceTableAsOperation) {
                    tables.getCatalogManager().dropTable(((CreateTableOperation) operation).getTableIdentifier(), true);
                }
                tables.executeInternal(operation);
            }
        } catch (RuntimeException e) {
            if (!isValidationFailure(e)) {
                throw e;
            }
            // A later step may have dropped what it refers to. A step that needs the definition fails by itself.
            LOG.info("Skipping the finished statement in line {}, which is no longer valid: {}", statement.line, e.getMessage());
        }
    }

    /** For the query of a view, Flink throws Calcite's exception unwrapped. Only the planner can load that class. */
    private static boolean isValidationFailure(RuntimeException failure) {
        return failure instanceof ValidationException
                || failure.getClass().getName().equals("org.apache.calcite.runtime.CalciteContextException");
    }

    /**
     * Submits a job that does nothing. If Flink has a job of this id, it continues that one instead, so a finished
     * statement is not planned again. Returns null if Flink reports that it has ended.
     */
    @Nullable
    private static JobClient submitEmptyJob(JobID id, String name) throws ReflectiveOperationException {
        Session empty = new Session(Map.of(), Map.of());
        TableEnvironmentImpl tables = empty.tables(Map.of(Plan.RUNTIME_MODE, "batch", "table.sql-dialect", "default"), false);
        tables.executeSql("CREATE TEMPORARY TABLE nowhere (n INT) WITH ('connector' = 'blackhole')");
        empty.nameJob(id, name);
        try {
            return tables.executeSql("INSERT INTO nowhere VALUES (1)").getJobClient().orElseThrow();
        } catch (RuntimeException e) {
            ExceptionUtils.findThrowable(e, DuplicateJobSubmissionException.class).orElseThrow(() -> e);
            return null;
        }
    }

    private static boolean isOfSession(TableEnvironmentImpl tables, Statement statement, Operation operation)
            throws ReflectiveOperationException {
        return statement.isTemporary() || Definitions.isInMemory(operation, tables.getCatalogManager());
    }

    private Operation parse(TableEnvironmentImpl tables, Statement statement) {
        return tables.getParser().parse(statement.resolved(Placeholders.secrets(run))).get(0);
    }

    /** The node reads the suffix of the first job when it has lost main(). */
    private static String numbered(String name, int job) {
        return name + " (step " + (job + 1) + ")";
    }

    private JobID derivedId(int offset) {
        return new JobID(runId.getLowerPart() + offset, runId.getUpperPart() + offset);
    }

    /** Names the statement in a failure. */
    private static <T> T at(Statement statement, Callable<T> work) throws InterruptedException {
        try {
            return work.call();
        } catch (ScriptException | InterruptedException e) {
            throw e;
        } catch (Exception | LinkageError e) {
            throw new ScriptException(statement.line, e);
        }
    }
}
