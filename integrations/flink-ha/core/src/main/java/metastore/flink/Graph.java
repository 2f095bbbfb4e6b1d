package metastore.flink;

import java.io.IOException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import javax.annotation.Nullable;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.OperatorIDPair;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.runtime.jobgraph.JobType;
import org.apache.flink.runtime.jobgraph.JobVertex;
import org.apache.flink.runtime.jobgraph.OperatorID;
import org.apache.flink.runtime.state.CheckpointStorage;
import org.apache.flink.runtime.state.storage.FileSystemCheckpointStorage;
import org.apache.flink.streaming.api.graph.StreamConfig;
import org.apache.flink.util.SerializedValue;

/** What decides how many slots a job needs, and which state it can restore. */
final class Graph {
    final List<Chain> chains = new ArrayList<>();
    final boolean isStreaming;
    final boolean allowsNonRestoredState;
    /** The job's configuration, if it takes checkpoints and that configuration says how. */
    @Nullable Configuration checkpointing;

    Graph(JobType type, boolean allowsNonRestoredState) {
        isStreaming = type == JobType.STREAMING;
        this.allowsNonRestoredState = allowsNonRestoredState;
    }

    static Graph of(JobGraph job) {
        Graph graph = new Graph(job.getJobType(), job.getSavepointRestoreSettings().allowNonRestoredState());
        graph.checkpointing = job.isCheckpointingEnabled() ? checkpointingOf(job) : null;
        for (JobVertex vertex : job.getVertices()) {
            Chain chain = graph.addChain(vertex.getSlotSharingGroup().getSlotSharingGroupId().toString(),
                    vertex.getParallelism(), vertex.getMaxParallelism());
            Map<OperatorID, String> names = graph.isStreaming ? namesIn(vertex) : Map.of();
            for (OperatorIDPair ids : vertex.getOperatorIDs()) {
                chain.add(names.getOrDefault(ids.getGeneratedOperatorID(), vertex.getName()), ids.getGeneratedOperatorID(),
                        ids.getUserDefinedOperatorID().orElse(null));
            }
        }
        return graph;
    }

    Chain addChain(String slotSharingGroup, int parallelism, int maxParallelism) {
        Chain chain = new Chain(slotSharingGroup, Math.max(parallelism, 1), maxParallelism);
        chains.add(chain);
        return chain;
    }

    /** All tasks of a streaming job run at once. Those of a batch job take turns. */
    int slots() {
        Map<String, Integer> widths = new HashMap<>();
        chains.forEach(chain -> widths.merge(chain.slotSharingGroup, chain.parallelism, Math::max));
        return isStreaming ? widths.values().stream().mapToInt(Integer::intValue).sum() : 1;
    }

    /** In Flink 1, objects override the configuration, and Flink makes one of the configured directory. */
    @Nullable
    private static Configuration checkpointingOf(JobGraph job) {
        if (job.getCheckpointingSettings().getDefaultStateBackend() != null) {
            return null;
        }
        Configuration configuration = new Configuration(job.getJobConfiguration());
        SerializedValue<CheckpointStorage> serialized = job.getCheckpointingSettings().getDefaultCheckpointStorage();
        if (serialized == null) {
            return configuration;
        }
        try {
            CheckpointStorage storage = serialized.deserializeValue(Graph.class.getClassLoader());
            if (!(storage instanceof FileSystemCheckpointStorage)) {
                return null;
            }
            String directory = ((FileSystemCheckpointStorage) storage).getCheckpointPath().toString();
            return configuration.set(CheckpointingOptions.CHECKPOINTS_DIRECTORY, directory);
        } catch (IOException | ClassNotFoundException e) {
            // The storage is a class of the program.
            return null;
        }
    }

    private static Map<OperatorID, String> namesIn(JobVertex vertex) {
        Map<OperatorID, String> names = new HashMap<>();
        new StreamConfig(vertex.getConfiguration()).getTransitiveChainedTaskConfigsWithSelf(Graph.class.getClassLoader())
                .values().forEach(operator -> names.put(operator.getOperatorID(), operator.getOperatorName()));
        return names;
    }

    /** Operators that run in one task. */
    static final class Chain {
        /** The names by id. An operator with {@code setUidHash} has two ids. */
        final Map<OperatorID, String> operators = new HashMap<>();
        final int parallelism;
        /** Below 1 if the program leaves it to Flink, which then takes that of the state. */
        final int maxParallelism;
        private final String slotSharingGroup;

        private Chain(String slotSharingGroup, int parallelism, int maxParallelism) {
            this.slotSharingGroup = slotSharingGroup;
            this.parallelism = parallelism;
            this.maxParallelism = maxParallelism;
        }

        void add(String name, OperatorID id, @Nullable OperatorID otherId) {
            operators.put(id, name);
            if (otherId != null) {
                operators.put(otherId, name);
            }
        }
    }
}
