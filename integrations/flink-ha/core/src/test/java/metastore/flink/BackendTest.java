package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.runtime.jobgraph.JobType;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;

class BackendTest {
    @RegisterExtension final Leader leader = new Leader();
    @TempDir Path files;

    @Test
    void anApplicationRejectsAJobUnderAnotherId() throws Exception {
        JobID own = new JobID();
        Configuration configuration = Replica.shared().configuration();
        configuration.set(HighAvailabilityOptions.HA_CLUSTER_ID, own.toString());
        configuration.set(Settings.GRAPH_REPORT_FILE, files.resolve("graph.json").toString());
        Backend backend = leader.elect(configuration).backend;
        Graph graph = new Graph(JobType.STREAMING, false);
        List<String> stored = new ArrayList<>();

        assertThatThrownBy(() -> backend.storePlan(new JobID(), () -> graph, () -> stored.add("renamed")))
                .hasMessageContaining("another name");
        backend.storePlan(own, () -> graph, () -> stored.add("own"));
        backend.report.written().get();
        assertThat(stored).containsExactly("own");
    }
}
