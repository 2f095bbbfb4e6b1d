package metastore.flink;

import java.io.IOException;
import java.lang.reflect.Method;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.function.IntFunction;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.runtime.jobgraph.JobVertexID;
import org.apache.flink.streaming.api.graph.ExecutionPlan;
import org.apache.flink.streaming.api.graph.StreamGraph;
import org.apache.flink.streaming.api.graph.StreamGraphHasherV2;
import org.apache.flink.streaming.api.graph.StreamNode;
import org.apache.flink.streaming.runtime.partitioner.ForwardPartitioner;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Adds {@link ParallelismMarks} and the {@link ScaledParallelism} to a plan of Flink 2, whose operators are usually not
 * chained yet.
 */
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
                mark((StreamGraph) plan, marks, new ScaledParallelism(cluster));
            } catch (ReflectiveOperationException | IOException | RuntimeException e) {
                LOG.warn("Failed to read the parallelism of the operators; the job will not be rescaled in place.", e);
            }
        }
    }

    private static void mark(StreamGraph graph, ParallelismMarks marks, ScaledParallelism scaled)
            throws ReflectiveOperationException, IOException {
        Method getter = StreamNode.class.getDeclaredMethod("isParallelismConfigured");
        getter.setAccessible(true);
        Set<Integer> own = new HashSet<>();
        for (StreamNode node : graph.getStreamNodes()) {
            boolean isConfigured = (Boolean) getter.invoke(node);
            node.setOperatorDescription(node.getOperatorDescription() + marks.of(node.getParallelism(), isConfigured));
            if (marks.isOwn(node.getParallelism(), isConfigured)) {
                own.add(node.getId());
            }
        }
        if (scaled.isWanted()) {
            scale(graph, own, scaled);
        }
        // Flink stores and runs the serialized copy of the nodes.
        graph.serializeUserDefinedInstances();
    }

    /** A vertex has the hash of its first operator as its id. Chains and hashes stay, because a chain changes as a whole. */
    private static void scale(StreamGraph graph, Set<Integer> own, ScaledParallelism scaled) {
        Map<Integer, byte[]> hashes =
                PlanGraph.askForChains(graph, new StreamGraphHasherV2()::traverseStreamGraphAndGenerateHashes);
        IntFunction<String> id = node -> new JobVertexID(hashes.get(node)).toHexString();
        for (StreamNode node : graph.getStreamNodes()) {
            scaled.add(id.apply(node.getId()), node.getParallelism(), own.contains(node.getId()), node.getMaxParallelism(),
                    node::setParallelism);
        }
        graph.getStreamNodes().stream().flatMap(node -> node.getInEdges().stream())
                .filter(edge -> edge.getPartitioner() instanceof ForwardPartitioner)
                .forEach(edge -> scaled.join(id.apply(edge.getSourceId()), id.apply(edge.getTargetId())));
        scaled.apply();
    }
}
