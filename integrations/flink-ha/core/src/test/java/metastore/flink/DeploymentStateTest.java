package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.DataOutputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.configuration.RestartStrategyOptions;
import org.apache.flink.runtime.checkpoint.CheckpointProperties;
import org.apache.flink.runtime.checkpoint.CheckpointRetentionPolicy;
import org.apache.flink.runtime.checkpoint.Checkpoints;
import org.apache.flink.runtime.checkpoint.CompletedCheckpoint;
import org.apache.flink.runtime.jobgraph.JobType;
import org.apache.flink.runtime.jobgraph.SavepointRestoreSettings;
import org.apache.flink.runtime.state.testutils.EmptyStreamStateHandle;
import org.apache.flink.runtime.state.testutils.TestCompletedCheckpointStorageLocation;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;

class DeploymentStateTest {
    @RegisterExtension final Leader leader = new Leader();
    @TempDir Path files;
    private final JobID job = new JobID();
    private Configuration configuration;
    private Services services;
    private Backend backend;

    @BeforeEach
    void elect() throws Exception {
        configuration = Replica.shared().configuration();
        configuration.set(HighAvailabilityOptions.HA_CLUSTER_ID, job.toString());
        configuration.set(Settings.STATE_INDEX, files.resolve("index").toUri().toString());
        configuration.set(Settings.STATEFUL, true);
        services = leader.elect(configuration);
        backend = services.backend;
    }

    @Test
    void theDeploymentsStateWinsOverThePrograms() throws IOException {
        SavepointRestoreSettings ofProgram = SavepointRestoreSettings.forPath("s3://old", true);
        assertThatThrownBy(() -> startedFrom(null).restoreSettings(ofProgram)).hasMessageContaining("state-recovery.path");
        assertThat(startedFrom("s3://own").restoreSettings(ofProgram))
                .isEqualTo(SavepointRestoreSettings.forPath("s3://own", true));
    }

    @Test
    void theIndexNamesTheNewestStateOrWhyItIsUnknown() throws IOException {
        assertThatThrownBy(this::newest).hasMessageContaining("Cannot find checkpoint or savepoint");
        startedFrom(null).starting("s3://first", JobType.STREAMING, true, new Configuration());
        startedFrom(null).starting("s3://second", JobType.STREAMING, true, new Configuration());
        assertThat(files.resolve("index").toFile().list()).hasSize(1);
        // As after a crash during a write.
        Files.writeString(files.resolve("index/000000000000000003"), "{\"v\":1,\"pa");
        assertThat(newest()).isEqualTo("s3://second");
        startedFrom(null).finished();
        assertThatThrownBy(this::newest).hasMessageContaining("has stopped");

        Configuration ofJob = new Configuration();
        startedFrom(null).starting("s3://third", JobType.STREAMING, false, ofJob);
        assertThatThrownBy(this::newest).hasMessageContaining("takes no checkpoints");
        assertThat(ofJob.get(RestartStrategyOptions.RESTART_STRATEGY)).isEqualTo("none");
    }

    @Test
    void theSnapshotThatAJobStartsFromIsNotOneOfItsCheckpoints() throws IOException {
        DeploymentState state = startedFrom("s3://first");
        state.starting("s3://first", JobType.STREAMING, false, new Configuration());
        assertThat(state.completing(checkpoint(CheckpointProperties.forUnclaimedSnapshot()))).isEmpty();
        state.recovering(checkpoint(CheckpointProperties.forUnclaimedSnapshot()));
        assertThatThrownBy(this::newest).hasMessageContaining("takes no checkpoints");
        CheckpointProperties own = CheckpointProperties.forCheckpoint(CheckpointRetentionPolicy.RETAIN_ON_CANCELLATION);
        assertThat(state.completing(checkpoint(own))).hasSize(1);
        assertThat(newest()).isEqualTo("s3://chk-4");
    }

    @Test
    void anInterruptedStopIsSettledWithTheNewestCompleteSavepointOfTheJob() throws IOException {
        String prefix = "savepoint-" + job.toString().substring(0, 6);
        savepoint(prefix + "-a", 3);
        savepoint(prefix + "-b", 7);
        savepoint("savepoint-other-c", 9);
        Files.createDirectory(files.resolve(prefix + "-incomplete"));
        configuration.set(Settings.INTERRUPTED_STOP_DIR, files.toUri().toString());
        assertThat(settleAfter(8).has("is_savepoint")).isFalse();
        assertThat(settleAfter(5).path("path").asText()).endsWith(prefix + "-b").isEqualTo(newest());
    }

    @Test
    void theNewestStateOutlivesTheShutdownOfTheCluster() throws IOException {
        backend.election.term().write(Json.put(backend.keys.state(), Json.record().put("id", 1), 0));
        services.internalCleanup();
        assertThat(backend.store.get(backend.keys.state())).isPresent();
    }

    private CompletedCheckpoint checkpoint(CheckpointProperties properties) {
        TestCompletedCheckpointStorageLocation location =
                new TestCompletedCheckpointStorageLocation(new EmptyStreamStateHandle(), "s3://chk-4");
        return new CompletedCheckpoint(job, 4, 0, 0, Map.of(), null, properties, location, null);
    }

    private JsonNode settleAfter(long checkpoint) throws IOException {
        Term term = backend.election.term();
        term.write(Json.put(backend.keys.state(), Json.record().put("id", checkpoint), 0));
        assertThatThrownBy(() -> startedFrom(null).settleInterruptedStop(term)).hasMessage(DeploymentState.STOP_SETTLED);
        JsonNode state = Json.parse(backend.store.get(backend.keys.state()).orElseThrow().value);
        assertThat(state.path("is_stop_settled").asBoolean()).isTrue();
        return state;
    }

    private void savepoint(String name, long id) throws IOException {
        Path metadata = Files.createDirectory(files.resolve(name)).resolve("_metadata");
        try (DataOutputStream out = new DataOutputStream(Files.newOutputStream(metadata))) {
            out.writeInt(Checkpoints.HEADER_MAGIC_NUMBER);
            out.writeInt(4);
            out.writeLong(id);
        }
    }

    private String newest() throws IOException {
        return startedFrom(DeploymentState.NEWEST).restoreSettings(SavepointRestoreSettings.none()).getRestorePath();
    }

    private DeploymentState startedFrom(String path) {
        Configuration own = new Configuration(configuration);
        if (path != null) {
            SavepointRestoreSettings.toConfiguration(SavepointRestoreSettings.forPath(path), own);
        }
        return DeploymentState.of(backend.store, own, backend.hold).orElseThrow();
    }
}
