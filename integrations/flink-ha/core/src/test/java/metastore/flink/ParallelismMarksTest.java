package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.OperatorIDPair;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.runtime.jobgraph.JobVertex;
import org.apache.flink.runtime.jobgraph.JobVertexID;
import org.apache.flink.runtime.jobgraph.OperatorID;
import org.junit.jupiter.api.Test;

class ParallelismMarksTest {
    @Test
    void onlyAVertexThatTookTheRunsParallelismFollowsIt() {
        assertThat(marked(2, false, 2)).isEqualTo("v [parallelism of the run]");
        assertThat(marked(2, true, 1)).isEqualTo("v [own parallelism]");
        assertThat(marked(3, false, 1)).isEqualTo("v [own parallelism]");
        assertThat(marked(3, true, 2)).isEqualTo("v [own parallelism]");
        assertThat(marked(2, true, 2)).isEqualTo("v [own parallelism] or [parallelism of the run]");
    }

    /** Returns the description of a vertex in a run with the parallelism 2. */
    private static String marked(int parallelism, boolean isConfigured, int operators) {
        Configuration cluster = new Configuration().set(Settings.EPOCH, 1L);
        cluster.setString("jobmanager.scheduler", "adaptive");
        cluster.setString("parallelism.default", "2");
        List<OperatorIDPair> ids = Stream.generate(OperatorID::new).limit(operators)
                .map(OperatorIDPair::generatedIDOnly).collect(Collectors.toList());
        JobVertex vertex = new JobVertex("v", new JobVertexID(), ids);
        vertex.setParallelism(parallelism);
        vertex.setParallelismConfigured(isConfigured);
        JobGraph job = new JobGraph("job");
        job.addVertex(vertex);
        new ParallelismMarks(cluster).addTo(job);
        return vertex.getOperatorPrettyName();
    }
}
