package metastore.flink.sql;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatCode;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.table.catalog.exceptions.TableAlreadyExistException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Runs main() again after a crash of the JobManager. scripts.py checks one such failover on a real Flink. */
class RunnerTest {
    private static final String CATALOG = "CREATE CATALOG w WITH ('type' = 'warehouse')";
    private static final String STREAMING = "SET 'execution.runtime-mode' = 'streaming'";
    private static final String WITH = " WITH ('connector' = 'warehouse')";
    private static final String CALL = "CALL w.db.compact()";
    private static final String DELETE_WITH_JOB = "DELETE FROM a WHERE n = 1";

    private static String create(String table) {
        return "CREATE TABLE " + table + " (n INT)" + WITH;
    }

    private static String insert(String table) {
        return "INSERT INTO " + table + " VALUES (1)";
    }

    /** Checks the effects without a failover, with one failover after each event, and with failovers after all events. */
    private static void assertSurvivesFailovers(List<String> effects, String... script) throws Exception {
        FakeApplication undisturbed = new FakeApplication(script);
        undisturbed.run();
        assertThat(undisturbed.effects).isEqualTo(effects);

        FakeApplication crashLoop = new FakeApplication(script);
        for (String event : undisturbed.events) {
            List<String> expected = new ArrayList<>(effects);
            if (event.matches("(truncate|delete) .*")) {
                // The journal does not have this effect yet, so its statement is unfinished and runs again.
                expected.add(expected.indexOf(event), event);
            } else if (!event.startsWith("create ")) {
                crashLoop.crashAfter(event);
            }
            FakeApplication application = new FakeApplication(script);
            application.crashAfter(event);
            assertThatCode(application::run).as("main() after '%s'", event).doesNotThrowAnyException();
            assertThat(application.effects).as("effects with a crash after '%s'", event).isEqualTo(expected);
            assertThat(application.jobNames).isEqualTo(undisturbed.jobNames);
            assertThat(application.submitted).as("jobs submitted after '%s'", event)
                    .containsAll(() -> undisturbed.submitted.stream().filter(job -> job >= 0).iterator());
        }
        crashLoop.run();
        assertThat(crashLoop.effects).as("effects of a crash loop").isEqualTo(effects);
    }

    @Test
    void aHeldScriptHasNoLastingEffect() throws Exception {
        String query = WITH + " AS SELECT 1 AS n";
        for (String statement : List.of(create("IF NOT EXISTS w.db.b"), "TRUNCATE TABLE a", "CREATE TABLE w.db.b" + query,
                "CREATE OR REPLACE TABLE w.db.b" + query, "COMPILE AND EXECUTE PLAN '/absent/plan.json' FOR " + insert("a"))) {
            FakeApplication application = new FakeApplication(CATALOG, create("a"), statement);
            application.isHeld = true;
            application.crashAfter("wait at 3");
            assertThat(application.effects).as(statement).isEmpty();
        }
    }

    @Test
    void aHeldScriptPassesTheTablesThatExist() throws Exception {
        FakeApplication application = new FakeApplication(CATALOG, create("IF NOT EXISTS w.db.a"), insert("w.db.a"));
        application.crashAfter("create a");
        application.isHeld = true;
        application.run();
        assertThat(application.events).containsExactly("statement 2 started", "create a", "start 0: a");
    }

    @Test
    void batchJobsRunOnceAndInOrder() throws Exception {
        assertSurvivesFailovers(List.of("start 0: a", "finish 0", "truncate a", "start 1: a, b", "finish 1", "start 2: b"),
                create("a"), insert("a"), "TRUNCATE TABLE a", create("b"),
                "BEGIN STATEMENT SET", insert("a"), insert("b"), "END", insert("b"));
    }

    @Test
    void streamingInsertsStayOneJob() throws Exception {
        assertSurvivesFailovers(List.of("create b", "start 0: a, b", "create c"),
                STREAMING, CATALOG, create("a"), insert("a"),
                "CREATE TABLE IF NOT EXISTS w.db.b" + WITH + " AS SELECT * FROM a", create("IF NOT EXISTS w.db.c"));
    }

    @Test
    void aScriptWithoutJobsEndsWithAnEmptyJob() throws Exception {
        assertSurvivesFailovers(List.of("create a", "truncate a", "start 0: nowhere"),
                CATALOG, "USE CATALOG w", create("IF NOT EXISTS a"), "TRUNCATE TABLE a");
    }

    @Test
    void deletesContinueWithOrWithoutTheirJob() throws Exception {
        assertSurvivesFailovers(List.of("start 0: nowhere", "finish 0", "start -2: a", "finish -2", "delete a"),
                create("a"), DELETE_WITH_JOB, "DELETE FROM a");
    }

    @Test
    void theSessionIsRebuiltFromFinishedStatements() throws Exception {
        FakeApplication application = new FakeApplication(CATALOG, "CREATE DATABASE d", "USE d",
                "CREATE TEMPORARY TABLE w.db.t (n INT)" + WITH, "CREATE TABLE a" + WITH + " AS SELECT 1 AS n",
                "ALTER TABLE a RENAME TO b", create("c"), "REPLACE TABLE c" + WITH + " AS SELECT 1 AS m",
                "INSERT INTO w.db.t SELECT n FROM d.b UNION ALL SELECT m FROM c");
        application.crashAfter("finish 1");
        application.run();
        assertThat(application.events)
                .containsExactly("expect more", "start 0: a", "finish 0", "start 1: c", "finish 1", "start 2: t");
    }

    @Test
    void aFinishedReplaceKeepsItsExternalTable() throws Exception {
        FakeApplication application = new FakeApplication(CATALOG,
                "CREATE OR REPLACE TABLE w.db.a" + WITH + " AS SELECT 1 AS n", insert("w.db.a"));
        application.crashAfter("finish 0");
        application.run();
        assertThat(application.effects).containsExactly("create a", "start 0: a", "finish 0", "start 1: a");
    }

    @Test
    void finishedStatementsMayReferToADroppedTable() throws Exception {
        FakeApplication application = new FakeApplication(CATALOG, create("w.db.a"), "CREATE VIEW v AS SELECT * FROM w.db.a",
                "DESCRIBE v", insert("w.db.a"), "DROP TABLE w.db.a", create("b"), insert("b"));
        application.crashAfter("statement 6 finished");
        application.run();
        assertThat(application.effects).containsExactly("create a", "start 0: a", "finish 0", "drop a", "start 1: b");
    }

    @Test
    void aStatementIsFinishedOnceTheNextJobExists() throws Exception {
        FakeApplication application = new FakeApplication(create("a"), CATALOG, "SHOW TABLES FROM w.db", insert("a"),
                "SHOW TABLES FROM w.db", insert("a"), insert("a"));
        application.crashAfter("start 1: a");
        // Either SHOW would now fail.
        application.isCatalogDown = true;
        application.run();
        assertThat(application.effects).endsWith("finish 1", "start 2: a");
    }

    @Test
    void aStepFailsIfItNeedsADefinitionThatCannotBeRestored() throws Exception {
        FakeApplication application = new FakeApplication(CATALOG, create("w.db.a"), "CREATE TABLE b LIKE w.db.a",
                "DROP TABLE w.db.a", insert("b"));
        application.crashAfter("statement 4 finished");
        assertThatThrownBy(application::run).hasMessage("the statement in line 5 has failed");
        assertThat(application.effects).containsExactly("create a", "drop a");
    }

    @Test
    void aFinishedDefinitionIsSkippedOnlyIfItIsInvalid() throws Exception {
        FakeApplication application = new FakeApplication(CATALOG, create("w.db.a"), "CREATE TABLE b LIKE w.db.a",
                create("c"), insert("c"), insert("c"));
        application.crashAfter("finish 0");
        application.lookupFailure = new IllegalStateException("connection reset");
        assertThatThrownBy(application::run).hasMessage("the statement in line 3 has failed")
                .hasRootCauseMessage("connection reset");
    }

    @Test
    void anUnfinishedCreateFailsIfItsTableExists() throws Exception {
        FakeApplication application = new FakeApplication(CATALOG, create("w.db.a"), insert("w.db.a"));
        application.crashAfter("create a");
        // The runner cannot tell its own table from one that existed before the script.
        assertThatThrownBy(application::run).hasMessage("the statement in line 2 has failed")
                .hasRootCauseInstanceOf(TableAlreadyExistException.class);
        assertThat(application.jobs).isEmpty();
    }

    @ParameterizedTest
    @CsvSource({"RUNNING", "FINISHED", "FAILED"})
    void aDeploymentRecoversWhileItsCatalogIsDown(JobStatus status) throws Exception {
        FakeApplication application =
                new FakeApplication(CATALOG, "USE CATALOG w", create("a"), create("b"), insert("a"), insert("b"));
        application.configuration.put("metastore.script.deployment", "true");
        application.run();
        application.jobs.put(0, status);
        application.isCatalogDown = true;
        application.run();
        assertThat(application.submitted).containsExactly(0);
        assertThat(application.effects).containsExactly("create a", "create b", "start 0: a, b");
    }

    @ParameterizedTest
    @CsvSource({"0, 2, FAILED", "1, 3, CANCELED", "-4, 4, FAILED"})
    void anUnsuccessfulJobStopsTheScriptOnEveryJobManager(int job, int line, JobStatus status) throws Exception {
        FakeApplication application =
                new FakeApplication(create("a"), insert("a"), insert("a"), DELETE_WITH_JOB, "TRUNCATE TABLE a");
        application.crashAfter("start " + job + ": a");
        application.jobs.put(job, status);
        application.effects.clear();
        for (int failover = 0; failover < 2; failover++) {
            assertThatThrownBy(application::run).hasMessage("the statement in line " + line + " has failed")
                    .hasRootCauseMessage("job " + job + " is " + status);
        }
        assertThat(application.effects).isEmpty();
    }

    @Test
    void aJobThatFlinkHasNotStoredIsSubmittedAgain() throws Exception {
        FakeApplication application = new FakeApplication(create("a"), "TRUNCATE TABLE a", insert("a"), insert("a"));
        application.crashAfter("start 0: a");
        application.jobs.remove(0);
        application.crashAfter("start 1: a");
        application.jobs.remove(1);
        application.run();
        assertThat(application.effects)
                .containsExactly("truncate a", "start 0: a", "start 0: a", "finish 0", "start 1: a", "start 1: a");
        assertThat(application.jobNames).isEqualTo(Map.of(0, "line 3 (step 1)", 1, "line 4 (step 2)"));
    }

    @ParameterizedTest
    @CsvSource({CALL + ", statement 3 started", CALL + ", call as -3", "ANALYZE TABLE a COMPUTE STATISTICS, statement 3 started"})
    void aStatementWithAnUnknownOutcomeIsNotRepeated(String statement, String event) throws Exception {
        FakeApplication application = new FakeApplication(CATALOG, create("a"), statement, insert("a"));
        application.crashAfter(event);
        application.effects.clear();
        assertThatThrownBy(application::run)
                .hasMessage("line 3: the JobManager was lost during this statement, so its outcome is unknown");
        assertThat(application.effects).isEmpty();
    }

    @ParameterizedTest
    @CsvSource({"false, call as -3", "true, call as 0"})
    void aCallAfterAFailoverHasAnIdThatFlinkAccepts(boolean derivesJobIds, String secondCall) throws Exception {
        FakeApplication application = new FakeApplication(CATALOG, CALL, CALL);
        application.derivesJobIds = derivesJobIds;
        application.crashAfter("statement 2 finished");
        application.run();
        assertThat(application.effects).containsExactly("start 0: nowhere", "finish 0", "call as -2", secondCall);
    }

    @Test
    void anInterruptOrAFailedResubmissionLeavesTheScriptResumable() throws Exception {
        FakeApplication application = new FakeApplication(create("a"), insert("a"), "TRUNCATE TABLE a");
        application.awaitFailure = new InterruptedException();
        assertThatThrownBy(application::run).isSameAs(application.awaitFailure);
        application.awaitFailure = null;

        application.submitFailure = new IOException("the dispatcher is not the leader");
        assertThatThrownBy(application::run).hasRootCauseMessage("the dispatcher is not the leader");
        application.submitFailure = null;

        application.run();
        assertThat(application.effects).containsExactly("start 0: a", "finish 0", "truncate a");
    }
}
