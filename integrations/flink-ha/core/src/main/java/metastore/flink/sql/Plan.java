package metastore.flink.sql;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.function.BiConsumer;
import javax.annotation.Nullable;
import metastore.flink.sql.Statement.Kind;

/**
 * Orders a script's statements into steps, and rejects a script that would not have the effect that it has in Flink's client.
 *
 * <p>A batch job ends before the next step starts. A streaming job does not end, so the INSERT statements from the first
 * streaming one on run at the same time, as they do in the client. They form one job, because a run has one savepoint.
 */
final class Plan {
    static final String DML_SYNC = "table.dml-sync";
    static final String RUNTIME_MODE = "execution.runtime-mode";
    private static final int MAX_JOBS = 200;
    /** The settings in which the statements of one job may differ. The job has the last name. */
    private static final String NOT_OF_THE_JOB = "pipeline\\.name|sql-client\\..*|table\\.(dml-sync|sql-dialect|display\\..*)";
    private static final String OF_THE_GATEWAY =
            "SHOW JOBS|(STOP|DESC|DESCRIBE) JOB|REMOVE JAR|(CREATE|CREATE OR ALTER|ALTER|DROP) MATERIALIZED";

    final List<Step> steps = new ArrayList<>();
    int jobs;

    private final Map<String, String> run;
    private final boolean isOneJob;
    private final BiConsumer<Statement, Map<String, String>> parser;
    private Map<String, String> settings = Map.of();
    private boolean hasOtherCatalogs;
    /** The last step of the job that later steps cannot wait for. */
    @Nullable private Step unending;
    /** The words of the queries so far, which include every name that the shared job uses. */
    private final Set<String> queried = new HashSet<>();
    private final Set<String> created = new HashSet<>();
    /** A statement after which one of those names means something else. */
    @Nullable private Statement redefinition;

    /** {@code parser} checks the syntax of a statement, and applies it to the given settings if it is a SET or a RESET. */
    Plan(List<Statement> statements, Map<String, String> run, BiConsumer<Statement, Map<String, String>> parser) {
        this.run = run;
        this.parser = parser;
        isOneJob = Boolean.parseBoolean(run.get("metastore.script.deployment"))
                || run.containsKey("execution.state-recovery.path") || run.containsKey("execution.savepoint.path");
        for (Iterator<Statement> rest = statements.iterator(); rest.hasNext();) {
            Statement statement = rest.next();
            check(statement);
            if (statement.is("BEGIN STATEMENT SET")) {
                List<Statement> set = statementSet(statement, rest);
                if (!set.isEmpty()) {
                    add(new Step(Kind.INSERT, set, settings));
                }
            } else if (statement.is("END")) {
                throw new ScriptException(statement.line, "END has no BEGIN STATEMENT SET");
            } else if (statement.kind() != Kind.SETTING) {
                add(new Step(statement.kind(), List.of(statement), settings));
            }
        }
        if (isOneJob && jobs == 0) {
            throw new ScriptException(1, "a deployment, or a run with a savepoint, needs a script with an INSERT");
        }
    }

    /** True if a step that may have a lasting effect follows the one that submits this job. */
    boolean hasWorkAfter(int job) {
        int start = steps.size();
        while (start > 0 && !(steps.get(start - 1).isJob() && steps.get(start - 1).job == job)) {
            start--;
        }
        return steps.stream().skip(start).anyMatch(Step::mayLast);
    }

    /** True if the script must wait for the end of this job. */
    boolean waitsFor(int job) {
        return (unending == null || unending.job != job) && hasWorkAfter(job);
    }

    private void check(Statement statement) {
        if (statement.startsWith("SELECT|WITH|VALUES|TABLE|\\(")) {
            throw new ScriptException(statement.line, "a query needs a sink: use INSERT INTO, for example a print table");
        }
        if (statement.startsWith(OF_THE_GATEWAY)) {
            throw new ScriptException(statement.line, "this statement needs Flink's SQL gateway, and cannot be part of a run");
        }
        Map<String, String> changed = statement.kind() == Kind.SETTING ? new HashMap<>(settings) : settings;
        parser.accept(statement, changed);
        settings = changed;
    }

    private List<Statement> statementSet(Statement begin, Iterator<Statement> rest) {
        List<Statement> set = new ArrayList<>();
        while (rest.hasNext()) {
            Statement statement = rest.next();
            check(statement);
            if (statement.is("END")) {
                return set;
            } else if (statement.kind() != Kind.INSERT) {
                throw new ScriptException(statement.line, "a statement set can have only INSERT and CREATE TABLE AS");
            }
            set.add(statement);
        }
        throw new ScriptException(begin.line, "the statement set has no END");
    }

    private void add(Step step) {
        Statement statement = step.first();
        hasOtherCatalogs |= statement.startsWith("CREATE CATALOG") || !setting(step, "table.catalog-store.kind").isEmpty();
        boolean isDestructive = step.kind == Kind.ACTION && !statement.startsWith("COMPILE PLAN")
                || hasOtherCatalogs && statement.startsWith("ALTER|DROP") && !statement.isTemporary();
        if (unending != null && isDestructive) {
            throw overtakes(step, unending, "it would not wait for", "move it before the first INSERT");
        }
        boolean isUnending = isOneJob || !setting(step, RUNTIME_MODE).equalsIgnoreCase("batch");
        if (step.isJob() && unending != null) {
            join(step, unending);
        } else if (step.isJob()) {
            step.job = jobs++;
        } else if (statement.mayStartJob() && jobs == 0 && !isUnending) {
            step.needsFirstJob = true;
            jobs++;
        }
        if (jobs > MAX_JOBS) {
            throw new ScriptException(statement.line, "a script can start at most " + MAX_JOBS + " jobs");
        }
        if (step.isJob() && isUnending) {
            unending = step;
        }
        noteNames(step);
        steps.add(step);
    }

    /** Flink merges the sources and sinks of a job by their names, so a name must have one meaning in it. */
    private void noteNames(Step step) {
        Statement statement = step.first();
        Optional<String> name = step.kind == Kind.DEFINITION ? statement.objectName() : Optional.empty();
        boolean mayShadow = statement.startsWith("CREATE TEMPORARY")
                && (hasOtherCatalogs || name.filter(created::contains).isPresent());
        boolean redefines = mayShadow || statement.startsWith("ALTER|DROP");
        if (unending != null && redefines && name.map(queried::contains).orElse(true)) {
            redefinition = statement;
        }
        name.ifPresent(created::add);
        if (step.isJob() || statement.startsWith("(CREATE|ALTER)( TEMPORARY)? VIEW")) {
            for (Statement query : step.statements) {
                // A view's own name counts only when a query uses it.
                query.words().stream().filter(word -> !name.equals(Optional.of(word))).forEach(queried::add);
            }
        }
    }

    private void join(Step step, Step earlier) {
        if (Boolean.parseBoolean(setting(earlier, DML_SYNC))) {
            throw overtakes(step, earlier, "under table.dml-sync, it would have to wait for", "remove table.dml-sync");
        }
        if (step.kind == Kind.JOB || earlier.kind == Kind.JOB) {
            throw overtakes(step, earlier, "it cannot be part of", "use a script for each");
        }
        if (redefinition != null) {
            throw overtakes(step, earlier, "line " + redefinition.line + " redefines a name of", "use a new name");
        }
        TreeSet<String> keys = new TreeSet<>(step.settings.keySet());
        keys.addAll(earlier.settings.keySet());
        Optional<String> differing = keys.stream()
                .filter(key -> !key.matches(NOT_OF_THE_JOB) && !Objects.equals(setting(step, key), setting(earlier, key)))
                .findFirst();
        if (differing.isPresent()) {
            throw overtakes(step, earlier, "it has another value of " + differing.get() + " than",
                    "set it before the first INSERT, or use a script for each");
        }
        earlier.isHeld = true;
        step.job = earlier.job;
    }

    private ScriptException overtakes(Step step, Step earlier, String conflict, String remedy) {
        String rule = isOneJob
                ? ", and a deployment or a run with a savepoint has one job: " + remedy
                : ", which is a streaming job: " + remedy + ". To run one after the other, SET '" + RUNTIME_MODE + "' = 'batch'";
        return new ScriptException(step.first().line, conflict + " the job of line " + earlier.first().line + rule);
    }

    private String setting(Step step, String key) {
        return step.settings.getOrDefault(key, run.getOrDefault(key, ""));
    }
}
