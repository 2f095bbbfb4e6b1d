package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.checkpoint.Checkpoints;
import org.apache.flink.runtime.checkpoint.OperatorState;
import org.apache.flink.runtime.checkpoint.OperatorSubtaskState;
import org.apache.flink.runtime.checkpoint.metadata.CheckpointMetadata;
import org.apache.flink.runtime.jobgraph.JobType;
import org.apache.flink.runtime.jobgraph.OperatorID;
import org.apache.flink.runtime.state.KeyGroupRangeOffsets;
import org.apache.flink.runtime.state.KeyGroupsStateHandle;
import org.apache.flink.runtime.state.OperatorStateHandle;
import org.apache.flink.runtime.state.OperatorStreamStateHandle;
import org.apache.flink.runtime.state.memory.ByteStreamStateHandle;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ObjectNode;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class StateCheckTest {
    private static final OperatorID ID = new OperatorID();
    private static final int MAX_PARALLELISM = 8;

    @TempDir Path directory;
    private final Configuration cluster = new Configuration();
    private Graph graph = new Graph(JobType.STREAMING, false);

    @ParameterizedTest
    @CsvSource({"none, true, ''", "keyed, false, no-operator", "list, false, no-operator", "coordinator, false, no-operator",
        "heap-timers, false, ''", "heap-timers, true, no-operator", "merged-file, false, ''", "merged-file, true, no-operator"})
    void anOperatorMayBeRemovedUnlessTheRestoredSnapshotHasItsState(String kind, boolean isFinal, String expected)
            throws Exception {
        cluster.set(Settings.CHECK_FINAL, isFinal);
        assertThat(mismatches(write(kind))).isEqualTo(expected);
    }

    @ParameterizedTest
    @CsvSource({"keyed, 8, -1, ''", "keyed, 2, 8, ''", "keyed, 9, -1, parallelism", "none, 9, -1, ''",
        "keyed, 2, 16, max-parallelism"})
    void theStateLimitsTheParallelism(String kind, int parallelism, int maxParallelism, String expected) throws Exception {
        graph.addChain("default", parallelism, maxParallelism).add("sum", ID, null);
        assertThat(mismatches(write(kind))).isEqualTo(expected);
        cluster.setString("scheduler-mode", "reactive");
        assertThat(mismatches(write(kind))).isEmpty();
    }

    @Test
    void stateIsDroppedOnRequestOrTakenByItsHash() throws Exception {
        graph = new Graph(JobType.STREAMING, true);
        assertThat(mismatches(write("keyed"))).isEqualTo("dropped");
        graph.addChain("default", 1, -1).add("sum", new OperatorID(), ID);
        assertThat(mismatches(write("keyed"))).isEmpty();
    }

    @Test
    void aLaterCheckpointStandsInForADeletedOne() throws Exception {
        assertThat(mismatches(write("keyed").resolveSibling("chk-1"))).isEqualTo("no-operator");
    }

    @Test
    void aMissingCheckpointCallsForASavepointAndAMissingSavepointFails() {
        Path missing = directory.resolve("chk-1");
        assertThat(report(missing).get("state").has("unchecked")).isTrue();
        assertThat(report(missing).path("needs_savepoint").asBoolean()).isTrue();
        cluster.set(Settings.CHECK_FINAL, true);
        assertThat(report(missing).get("state").has("unreadable")).isTrue();
    }

    @Test
    void theFormatOfANewerFlinkIsRejected() throws Exception {
        Path metadata = write("keyed").resolve("_metadata");
        byte[] bytes = Files.readAllBytes(metadata);
        // The last byte of the version, which follows the magic number.
        bytes[7] = 99;
        Files.write(metadata, bytes);
        assertThat(report(metadata.getParent()).get("state").path("unreadable").asText()).contains("version");
    }

    private ObjectNode report(Path snapshot) {
        ObjectNode report = Json.object();
        new StateCheck(cluster, graph, Json.object()).addTo(report, snapshot.toString());
        return report;
    }

    private String mismatches(Path snapshot) {
        return String.join(" ", report(snapshot).get("state").get("mismatches").findValuesAsText("kind"));
    }

    /** Writes a checkpoint of one operator with this kind of state. */
    private Path write(String kind) throws Exception {
        ByteStreamStateHandle bytes = new ByteStreamStateHandle("state", new byte[4]);
        KeyGroupsStateHandle keyed = new KeyGroupsStateHandle(new KeyGroupRangeOffsets(0, MAX_PARALLELISM - 1), bytes);
        var list = new OperatorStateHandle.StateMetaInfo(new long[1], OperatorStateHandle.Mode.SPLIT_DISTRIBUTE);
        OperatorSubtaskState.Builder task = OperatorSubtaskState.builder();
        OperatorState operator = newOperator();
        Map.<String, Runnable>of(
                "none", () -> { },
                "keyed", () -> task.setManagedKeyedState(keyed),
                "heap-timers", () -> task.setRawKeyedState(keyed),
                "list", () -> task.setManagedOperatorState(new OperatorStreamStateHandle(Map.of("list", list), bytes)),
                "merged-file", () -> task.setManagedOperatorState(new OperatorStreamStateHandle(Map.of(), bytes)),
                "coordinator", () -> operator.setCoordinatorState(bytes)).get(kind).run();
        operator.putState(0, task.build());
        Path checkpoint = Files.createDirectories(directory.resolve("chk-2"));
        try (OutputStream out = Files.newOutputStream(checkpoint.resolve("_metadata"))) {
            Checkpoints.storeCheckpointMetadata(new CheckpointMetadata(2, List.of(operator), List.of()), out);
        }
        return checkpoint;
    }

    /** Flink 2 also takes a name and a uid. */
    private static OperatorState newOperator() throws ReflectiveOperationException {
        var constructor = OperatorState.class.getConstructors()[0];
        return (OperatorState) (constructor.getParameterCount() == 3 ? constructor.newInstance(ID, 1, MAX_PARALLELISM)
                : constructor.newInstance(null, null, ID, 1, MAX_PARALLELISM));
    }
}
