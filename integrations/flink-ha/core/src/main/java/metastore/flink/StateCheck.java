package metastore.flink;

import java.io.BufferedInputStream;
import java.io.DataInputStream;
import java.io.EOFException;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.JobManagerOptions;
import org.apache.flink.core.fs.FileStatus;
import org.apache.flink.core.fs.Path;
import org.apache.flink.core.fs.UnsupportedFileSystemSchemeException;
import org.apache.flink.runtime.checkpoint.Checkpoints;
import org.apache.flink.runtime.checkpoint.OperatorState;
import org.apache.flink.runtime.checkpoint.OperatorSubtaskState;
import org.apache.flink.runtime.jobgraph.OperatorID;
import org.apache.flink.runtime.jobgraph.SavepointRestoreSettings;
import org.apache.flink.runtime.state.CompletedCheckpointStorageLocation;
import org.apache.flink.runtime.state.filesystem.AbstractFsCheckpointStorageAccess;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ArrayNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ObjectNode;
import org.apache.flink.util.ExceptionUtils;

/**
 * Compares a job's graph with the metadata of a checkpoint or savepoint, by the rules with which a JobManager restores
 * one. It reports only what would certainly fail. It reads no state, so it knows nothing of serializers.
 */
final class StateCheck {
    private static final int MAX_MISMATCHES = 200;
    /** A running job deletes each checkpoint when the next one is complete. */
    private static final int MAX_READS = 10;

    private final Configuration cluster;
    private final Graph graph;
    /** The names of the operators that have written the state, by their ids. */
    private final JsonNode names;
    /** False if the snapshot only stands in for the one with which a running job is going to stop. */
    private final boolean isFinal;
    private final List<ObjectNode> mismatches = new ArrayList<>();

    StateCheck(Configuration cluster, Graph graph, JsonNode names) {
        this.cluster = cluster;
        this.graph = graph;
        this.names = names;
        isFinal = cluster.get(Settings.CHECK_FINAL);
    }

    /** Adds the result for the snapshot at this path to the {@link GraphReport}. */
    void addTo(ObjectNode report, String path) {
        try {
            report.set("state", compare(isFinal ? read(path) : readNewest(path)));
        } catch (IOException | RuntimeException | LinkageError e) {
            Optional<Throwable> certain = ExceptionUtils.findThrowable(e, this::failsEveryRestore);
            if (certain.isPresent()) {
                report.putObject("state").put("unreadable", "cannot start from " + path + ": " + certain.get());
                return;
            }
            report.putObject("state").put("unchecked", "failed to read " + path + ": " + e);
            // Only the restore has the job's classes. After any other failure, it may not find the next checkpoint either.
            report.put("needs_savepoint", !isFinal && ExceptionUtils.findThrowable(e, ClassNotFoundException.class).isEmpty());
        }
    }

    /** Any other failure may be transient, or need a class of the job. A newer Flink writes every snapshot in its format. */
    private boolean failsEveryRestore(Throwable cause) {
        String message = String.valueOf(cause.getMessage());
        boolean isOfSnapshot = cause instanceof FileNotFoundException || cause instanceof EOFException
                || cause instanceof UnsupportedFileSystemSchemeException || message.startsWith("Unexpected magic number");
        return isFinal && isOfSnapshot || message.startsWith("Unrecognized checkpoint version");
    }

    private JsonNode compare(Collection<OperatorState> states) {
        Map<OperatorID, OperatorState> rest = new HashMap<>();
        states.forEach(state -> rest.put(state.getOperatorID(), state));
        for (Graph.Chain chain : graph.chains) {
            compareChain(chain, chain.operators.keySet().stream().map(rest::remove).filter(Objects::nonNull)
                    .collect(Collectors.toList()));
        }
        boolean mayDrop =
                graph.allowsNonRestoredState || SavepointRestoreSettings.fromConfiguration(cluster).allowNonRestoredState();
        for (OperatorState state : rest.values()) {
            if (state.getCoordinatorState() != null || hasTaskState(state)) {
                add(mayDrop ? "dropped" : "no-operator", state, formerName(state));
            }
        }
        ArrayNode listed = Json.object().arrayNode();
        mismatches.sort(Comparator.comparing((ObjectNode mismatch) -> mismatch.get("kind").asText().equals("dropped"))
                .thenComparingLong(mismatch -> -mismatch.get("bytes").asLong()));
        mismatches.stream().limit(MAX_MISMATCHES).forEach(listed::add);
        return Json.object().set("mismatches", listed);
    }

    /** Reports a chain once, by its operator with the most state. */
    private void compareChain(Graph.Chain chain, List<OperatorState> states) {
        // The reactive mode chooses both numbers itself.
        if (cluster.contains(JobManagerOptions.SCHEDULER_MODE)) {
            return;
        }
        boolean isScaled = new ScaledParallelism(cluster).isWanted();
        boolean isDistributed = states.stream().anyMatch(this::hasTaskState);
        states.sort(Comparator.comparingLong(OperatorState::getStateSize).reversed());
        for (OperatorState state : states) {
            String name = chain.operators.get(state.getOperatorID());
            if (chain.maxParallelism > 0 && chain.maxParallelism != state.getMaxParallelism()) {
                add("max-parallelism", state, name).put("wanted", chain.maxParallelism);
                return;
            } else if (isDistributed && !isScaled && chain.parallelism > state.getMaxParallelism()) {
                add("parallelism", state, name).put("wanted", chain.parallelism);
                return;
            }
        }
    }

    private ObjectNode add(String kind, OperatorState state, String name) {
        ObjectNode mismatch = Json.object().put("kind", kind).put("id", state.getOperatorID().toHexString())
                .put("name", GraphReport.shortened(name)).put("bytes", state.getStateSize())
                .put("max_parallelism", state.getMaxParallelism());
        mismatches.add(mismatch);
        return mismatch;
    }

    private boolean hasTaskState(OperatorState state) {
        return state.getStates().stream().anyMatch(task -> isFinal ? task.hasState() : hasStateInSavepoint(task));
    }

    /**
     * Only a checkpoint has records in flight, the empty handles that file merging gives every operator, and the raw keyed
     * state that RocksDB with timers on the heap writes for every keyed operator.
     */
    private static boolean hasStateInSavepoint(OperatorSubtaskState task) {
        return task.getManagedKeyedState().hasState()
                || Stream.concat(task.getManagedOperatorState().stream(), task.getRawOperatorState().stream())
                        .anyMatch(handle -> handle != null && !handle.getStateNameToPartitionOffsets().isEmpty());
    }

    /** Returns an empty name if it is not known. The metadata has names since Flink 2.0. */
    private String formerName(OperatorState state) {
        JsonNode recorded = names.path(state.getOperatorID().toHexString());
        try {
            return recorded.isTextual() ? recorded.asText()
                    : ((Optional<?>) OperatorState.class.getMethod("getOperatorName").invoke(state)).map(Object::toString)
                            .orElse("");
        } catch (ReflectiveOperationException e) {
            return "";
        }
    }

    private static Collection<OperatorState> readNewest(String known) throws IOException {
        String path = known;
        for (int reads = 1; ; reads++) {
            try {
                return read(path);
            } catch (IOException e) {
                if (reads == MAX_READS || checkpointId(new Path(known)) < 0) {
                    throw e;
                }
                path = newestIn(new Path(known).getParent()).map(Path::toString).orElse(path);
            }
        }
    }

    private static Optional<Path> newestIn(Path directory) throws IOException {
        List<Path> checkpoints = Arrays.stream(StateIndex.list(directory)).map(FileStatus::getPath)
                .sorted(Comparator.comparingLong(StateCheck::checkpointId).reversed()).collect(Collectors.toList());
        for (Path checkpoint : checkpoints) {
            if (checkpointId(checkpoint) >= 0 && directory.getFileSystem().exists(new Path(checkpoint, "_metadata"))) {
                return Optional.of(checkpoint);
            }
        }
        return Optional.empty();
    }

    private static long checkpointId(Path path) {
        return path.getName().matches("chk-[0-9]{1,18}") ? Long.parseLong(path.getName().substring("chk-".length())) : -1;
    }

    private static Collection<OperatorState> read(String path) throws IOException {
        CompletedCheckpointStorageLocation location = AbstractFsCheckpointStorageAccess.resolveCheckpointPointer(path);
        try (DataInputStream in = new DataInputStream(new BufferedInputStream(location.getMetadataHandle().openInputStream()))) {
            return Checkpoints.loadCheckpointMetadata(in, StateCheck.class.getClassLoader(), location.getExternalPointer())
                    .getOperatorStates();
        }
    }
}
