package metastore.flink;

import java.lang.reflect.Field;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Function;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.asyncprocessing.operators.AbstractAsyncStateStreamOperator;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.runtime.jobgraph.OperatorID;
import org.apache.flink.streaming.api.graph.ExecutionPlan;
import org.apache.flink.streaming.api.graph.StreamEdge;
import org.apache.flink.streaming.api.graph.StreamGraph;
import org.apache.flink.streaming.api.graph.StreamGraphHasherV2;
import org.apache.flink.streaming.api.graph.StreamNode;
import org.apache.flink.streaming.api.graph.StreamingJobGraphGenerator;
import org.apache.flink.streaming.api.operators.SimpleOperatorFactory;
import org.apache.flink.util.StringUtils;

/** Finds the chains in a plan of Flink 2. Building its {@code JobGraph} would change the plan that Flink is about to run. */
final class PlanGraph {
    private PlanGraph() {}

    static Graph of(ExecutionPlan plan) {
        if (plan instanceof JobGraph) {
            return Graph.of((JobGraph) plan);
        }
        return askForChains((StreamGraph) plan, PlanGraph::read);
    }

    /**
     * When Flink is asked for chains or hashes, it caches the program's objects in the plan. The next JobManager reads the
     * stored plan without the program's classes, and would fail, so this empties the cache.
     */
    static <T> T askForChains(StreamGraph plan, Function<StreamGraph, T> question) {
        Map<?, ?> cache = chainingCache(plan);
        try {
            return question.apply(plan);
        } finally {
            cache.clear();
        }
    }

    private static Map<?, ?> chainingCache(StreamGraph plan) {
        try {
            Field cache = StreamGraph.class.getDeclaredField("nodeToHeadOperatorCache");
            cache.setAccessible(true);
            return (Map<?, ?>) cache.get(plan);
        } catch (ReflectiveOperationException e) {
            throw new IllegalStateException(e);
        }
    }

    private static Graph read(StreamGraph nodes) {
        Graph graph = new Graph(nodes.getJobType(), nodes.getSavepointRestoreSettings().allowNonRestoredState());
        graph.checkpointing = nodes.isCheckpointingEnabled() ? new Configuration(nodes.getJobConfiguration()) : null;
        Map<Integer, byte[]> hashes = new StreamGraphHasherV2().traverseStreamGraphAndGenerateHashes(nodes);
        Map<StreamNode, Graph.Chain> chains = new HashMap<>();
        for (StreamNode node : nodes.getStreamNodes()) {
            Graph.Chain chain = chains.computeIfAbsent(headOf(node, nodes),
                    head -> graph.addChain(head.getSlotSharingGroup(), head.getParallelism(), head.getMaxParallelism()));
            graph.hasAsyncState |= hasAsyncState(node);
            String uidHash = node.getUserHash();
            chain.add(node.getOperatorName(), new OperatorID(hashes.get(node.getId())),
                    uidHash == null ? null : new OperatorID(StringUtils.hexStringToByte(uidHash)));
        }
        return graph;
    }

    private static boolean hasAsyncState(StreamNode node) {
        return node.getStateKeySerializer() != null && node.getOperatorFactory() instanceof SimpleOperatorFactory
                && node.getOperator() instanceof AbstractAsyncStateStreamOperator;
    }

    /** Returns the operator from which a chain takes its settings. */
    private static StreamNode headOf(StreamNode node, StreamGraph nodes) {
        if (StreamingJobGraphGenerator.isChainableSource(node, nodes)) {
            return nodes.getTargetVertex(node.getOutEdges().get(0));
        }
        List<StreamEdge> inputs = node.getInEdges();
        boolean isChained = inputs.size() == 1 && StreamingJobGraphGenerator.isChainable(inputs.get(0), nodes);
        return isChained ? headOf(nodes.getSourceVertex(inputs.get(0)), nodes) : node;
    }
}
