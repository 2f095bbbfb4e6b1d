package metastore.flink.sql;

import java.util.List;
import java.util.Map;
import metastore.flink.sql.Statement.Kind;

/** One statement, or those between BEGIN STATEMENT SET and END, with the settings that apply to them. */
final class Step {
    final Kind kind;
    final List<Statement> statements;
    /** What the script has set so far. */
    final Map<String, String> settings;
    /** The position of its job among the script's jobs, from 0. Only for a step that {@link #isJob}. */
    int job;
    /** True if a later step submits its statements, in the same job as its own. */
    boolean isHeld;
    /** True if an empty job must take the run's id first, because only Flink knows whether this step starts a job. */
    boolean needsFirstJob;

    Step(Kind kind, List<Statement> statements, Map<String, String> settings) {
        this.kind = kind;
        this.statements = List.copyOf(statements);
        this.settings = settings;
    }

    Statement first() {
        return statements.get(0);
    }

    boolean isJob() {
        return kind == Kind.INSERT || kind == Kind.JOB;
    }

    /** False if the step certainly changes nothing outside the session. */
    boolean mayLast() {
        return isJob() || kind == Kind.ACTION || kind == Kind.DEFINITION && !first().isTemporary();
    }
}
