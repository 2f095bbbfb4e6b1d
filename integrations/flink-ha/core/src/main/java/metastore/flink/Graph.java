package metastore.flink;

import java.io.IOException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import javax.annotation.Nullable;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.StateBackendOptions;
import org.apache.flink.runtime.OperatorIDPair;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.runtime.jobgraph.JobType;
import org.apache.flink.runtime.jobgraph.JobVertex;
import org.apache.flink.runtime.jobgraph.OperatorID;
import org.apache.flink.runtime.jobgraph.tasks.JobCheckpointingSettings;
import org.apache.flink.runtime.state.CheckpointStorage;
import org.apache.flink.streaming.api.graph.StreamConfig;
import org.apache.flink.util.SerializedValue;

/** What decides how many slots a job needs, and which state it can restore. */
final class Graph {
    final List<Chain> chains = new ArrayList<>();
    final boolean isStreaming;
    final boolean allowsNonRestoredState;
    /** The job's configuration, if it takes checkpoints and that configuration says where. */
    @Nullable Configuration checkpointing;
    boolean hasAsyncState;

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
        JobCheckpointingSettings settings = job.getCheckpointingSettings();
        Configuration configuration = new Configuration(job.getJobConfiguration());
        Object storage = null;
        if (settings.getDefaultStateBackend() != null) {
            // Flink ignores the configured name, so any valid one will do.
            configuration.set(StateBackendOptions.STATE_BACKEND, "hashmap");
            storage = deserialize(settings.getDefaultStateBackend());
        }
        // A legacy backend, such as FsStateBackend, is its own storage.
        if (!(storage instanceof CheckpointStorage)) {
            if (settings.getDefaultCheckpointStorage() == null) {
                return configuration;
            }
            storage = deserialize(settings.getDefaultCheckpointStorage());
        }
        try {
            if (storage == null) {
                return null;
            }
            Object directory = directoryOf(storage);
            return directory == null ? configuration
                    : configuration.set(CheckpointingOptions.CHECKPOINTS_DIRECTORY, directory.toString());
        } catch (ReflectiveOperationException e) {
            // The storage is none of Flink's.
            return null;
        }
    }

    /** Flink's storages have these methods, but no common interface, and Flink 2 lacks some of the classes. */
    @Nullable
    private static Object directoryOf(Object storage) throws ReflectiveOperationException {
        try {
            return storage.getClass().getMethod("getCheckpointPath").invoke(storage);
        } catch (NoSuchMethodException e) {
            return directoryOf(storage.getClass().getMethod("getCheckpointBackend").invoke(storage));
        }
    }

    /** Returns null for an object that needs a class of the program. */
    @Nullable
    private static Object deserialize(SerializedValue<?> value) {
        try {
            return value.deserializeValue(Graph.class.getClassLoader());
        } catch (IOException | ClassNotFoundException e) {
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
