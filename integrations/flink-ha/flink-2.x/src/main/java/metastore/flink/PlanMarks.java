package metastore.flink;

import java.io.IOException;
import java.lang.reflect.Method;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.streaming.api.graph.ExecutionPlan;
import org.apache.flink.streaming.api.graph.StreamGraph;
import org.apache.flink.streaming.api.graph.StreamNode;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Adds {@link ParallelismMarks} to a plan of Flink 2, whose operators are usually not chained yet. */
final class PlanMarks {
    private static final Logger LOG = LoggerFactory.getLogger(PlanMarks.class);

    private PlanMarks() {}

    /** Marks a job that is being submitted. */
    static void addTo(ExecutionPlan plan, Configuration cluster) {
        ParallelismMarks marks = new ParallelismMarks(cluster);
        if (plan instanceof JobGraph) {
            marks.addTo((JobGraph) plan);
        } else if (plan instanceof StreamGraph && marks.areWanted(plan.getJobConfiguration())) {
            try {
                mark((StreamGraph) plan, marks);
            } catch (ReflectiveOperationException | IOException | RuntimeException e) {
                LOG.warn("Failed to read the parallelism of the operators; the job will not be rescaled in place.", e);
            }
        }
    }

    private static void mark(StreamGraph graph, ParallelismMarks marks) throws ReflectiveOperationException, IOException {
        Method isConfigured = StreamNode.class.getDeclaredMethod("isParallelismConfigured");
        isConfigured.setAccessible(true);
        for (StreamNode node : graph.getStreamNodes()) {
            String mark = marks.of(node.getParallelism(), (Boolean) isConfigured.invoke(node));
            node.setOperatorDescription(node.getOperatorDescription() + mark);
        }
        // Flink stores and runs the serialized copy of the nodes.
        graph.serializeUserDefinedInstances();
    }
}
