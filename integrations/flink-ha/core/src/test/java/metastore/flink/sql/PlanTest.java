package metastore.flink.sql;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import org.junit.jupiter.api.Test;

/** The order of a script's steps. scripts.py compares their effect with that in Flink's SQL client. */
class PlanTest {
    private static final Map<String, String> BATCH = Map.of("execution.runtime-mode", "batch");
    private static final Map<String, String> DEPLOYMENT =
            Map.of("execution.runtime-mode", "batch", "metastore.script.deployment", "true");

    /** Returns the job of each step that has one, with a + if it is held for a later step. */
    private static String jobs(Map<String, String> run, String... lines) {
        Plan plan = new Plan(Splitter.split(String.join(";\n", lines)), run, (statement, settings) -> {
            if (statement.startsWith("SET")) {
                String[] words = statement.text().strip().split("[ ;]");
                settings.put(words[1], words[2]);
            }
        });
        return plan.steps.stream().filter(Step::isJob).map(step -> step.job + (step.isHeld ? "+" : ""))
                .collect(Collectors.joining(" "));
    }

    private static void assertRejected(String start, Map<String, String> run, String... lines) {
        assertThatThrownBy(() -> jobs(run, lines)).hasMessageStartingWith(start);
    }

    @Test
    void batchStatementsRunInOrderAndStreamingOnesTogether() {
        assertThat(jobs(BATCH, "INSERT a", "TRUNCATE b", "UPDATE c", "SET execution.runtime-mode streaming", "insert d",
                "SET pipeline.name e", "DROP TABLE e", "CREATE TABLE f (g AS 1) AS SELECT 1", "SET a b")).isEqualTo("0 1 2+ 2");
        assertThat(jobs(BATCH, "DELETE FROM a", "BEGIN STATEMENT SET", "INSERT a", "INSERT b", "END")).isEqualTo("1");
        assertThat(jobs(DEPLOYMENT, "CALL a()", "INSERT a", "INSERT b")).isEqualTo("0+ 0");
    }

    @Test
    void nothingOvertakesAJobThatDoesNotEnd() {
        for (Map<String, String> run : List.of(Map.<String, String>of(), DEPLOYMENT)) {
            assertRejected("line 2: it would not wait for the job of line 1", run, "INSERT a", "TRUNCATE b");
            assertRejected("line 3: it would not wait", run, "CREATE CATALOG c", "INSERT a", "DROP TABLE b");
            assertRejected("line 3: under table.dml-sync", run, "SET table.dml-sync true", "INSERT a", "INSERT b");
            assertRejected("line 3: it has another value of ttl", run, "INSERT a", "SET ttl 1", "INSERT b");
            assertRejected("line 3: line 2 redefines", run, "INSERT a SELECT `b`", "ALTER TABLE IF EXISTS c.B SET", "INSERT d");
            assertRejected("line 4: line 3 redefines", run, "CREATE VIEW v AS b", "INSERT v", "DROP TABLE b", "INSERT d");
            assertRejected("line 4: line 3 redefines", run, "CREATE TABLE a", "INSERT a", "CREATE TEMPORARY TABLE a", "INSERT a");
            assertRejected("line 2: it cannot be part of", run, "INSERT a", "EXECUTE PLAN 'b'");
        }
    }

    @Test
    void whatARunCannotDoIsRejected() {
        assertRejected("line 2: a query needs a sink", BATCH, "INSERT a", "(SELECT 1)");
        assertRejected("line 1: this statement needs", BATCH, "STOP JOB 'a'");
        assertRejected("line 1: the statement set has no END", BATCH, "BEGIN STATEMENT SET", "INSERT a");
        assertRejected("line 2: the statement set has no END", BATCH, "USE a", "EXECUTE STATEMENT SET BEGIN INSERT a");
        assertRejected("line 2: a statement set can have only", BATCH, "BEGIN STATEMENT SET", "DROP TABLE a", "END");
        assertRejected("line 1: END has no", BATCH, "END");
        assertRejected("line 2: the ' is not closed", BATCH, "USE a", "INSERT 'a''");
        assertRejected("line 1: a deployment", DEPLOYMENT, "TRUNCATE a");
    }
}
