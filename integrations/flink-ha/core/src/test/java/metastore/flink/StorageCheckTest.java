package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Optional;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.StateBackendOptions;
import org.apache.flink.runtime.jobgraph.JobType;
import org.apache.flink.runtime.util.EnvironmentInformation;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class StorageCheckTest {
    @TempDir Path root;
    private final Configuration cluster = new Configuration();
    private final Configuration job = new Configuration();

    @BeforeEach
    void describeTheNode() throws Exception {
        Files.createSymbolicLink(root.resolve("link"), Files.createDirectory(root.resolve("tmp")));
        cluster.set(Settings.PRIVATE_DIRS, root + "/tmp:" + root + "/data/work");
        cluster.set(Settings.SHARED_DIRS, root + "/tmp/state:" + root + "/data");
        cluster.set(Settings.STATE_DIR, "file://" + root + "/tmp/state");
        cluster.set(Settings.GRAPH_REPORT_FILE, root + "/report");
    }

    @ParameterizedTest
    @CsvSource({"tmp, true", "tmp/a, true", "link/a, true", "tmp/state/../a, true", "data/work/a, true",
        "tmp/state/a, false", "tmpfs, false", "data/a, false"})
    void checkpointsMustOutliveTheProcess(String directory, boolean isRejected) {
        for (Configuration source : new Configuration[] {job, cluster}) {
            source.set(CheckpointingOptions.CHECKPOINTS_DIRECTORY, "file://" + root + "/" + directory);
            assertThat(StorageCheck.problem(job, cluster).isPresent()).isEqualTo(isRejected);
            source.removeConfig(CheckpointingOptions.CHECKPOINTS_DIRECTORY);
        }
    }

    @Test
    void aFileSystemNeedsItsPlugin() {
        job.set(CheckpointingOptions.CHECKPOINTS_DIRECTORY, "absent://bucket" + root + "/tmp");
        assertThat(StorageCheck.problem(job, cluster).orElseThrow()).contains("no plugin");
    }

    @ParameterizedTest
    @CsvSource({"rocksdb, 1 2", "RocksDB, 1 2", "com.example.Factory, 1 2", "filesystem, 1", "jobmanager, 1", "forst, 2",
        "rockdb, ''"})
    void theBackendsDependOnTheVersion(String backend, String versions) {
        job.set(StateBackendOptions.STATE_BACKEND, backend);
        String major = EnvironmentInformation.getVersion().substring(0, 1);
        assertThat(StorageCheck.problem(job, cluster).isEmpty()).isEqualTo(versions.contains(major));
    }

    @Test
    void aFirstJobIsRejectedAndAHeldOneIsReported() throws Exception {
        job.set(CheckpointingOptions.CHECKPOINTS_DIRECTORY, "file://" + root + "/tmp");
        assertThat(submit(false).orElseThrow()).contains("would lose its checkpoints");
        assertThat(submit(true)).isEmpty();
        assertThat(reported().path("unusable").asText()).contains("would lose its checkpoints");
    }

    @Test
    void theNextJobManagerReportsAsynchronousStateToo() throws Exception {
        submit(false);
        Files.delete(root.resolve("report"));
        startJobManager().written().join();
        assertThat(reported().path("has_async_state").asBoolean()).isTrue();
    }

    private GraphReport startJobManager() {
        return new GraphReport(cluster, new org.apache.flink.core.fs.Path(root.toUri()));
    }

    private Optional<String> submit(boolean isHeld) {
        Graph graph = new Graph(JobType.STREAMING, false);
        graph.checkpointing = job;
        graph.hasAsyncState = true;
        GraphReport report = startJobManager();
        Optional<String> rejection = report.submitted(() -> graph, isHeld);
        report.written().join();
        return rejection;
    }

    private JsonNode reported() throws Exception {
        return Json.parse(Files.readString(root.resolve("report")));
    }
}
