package metastore.flink;

import java.io.DataInputStream;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.util.List;
import java.util.Optional;
import javax.annotation.Nullable;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.RestartStrategyOptions;
import org.apache.flink.core.fs.EntropyInjector;
import org.apache.flink.core.fs.FileStatus;
import org.apache.flink.core.fs.Path;
import org.apache.flink.runtime.checkpoint.Checkpoints;
import org.apache.flink.runtime.checkpoint.CompletedCheckpoint;
import org.apache.flink.runtime.jobgraph.JobType;
import org.apache.flink.runtime.jobgraph.SavepointRestoreSettings;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ObjectNode;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Starts the job of a deployment's application from the deployment's state, and records each newer state before Flink
 * commits output for it: in the store, for the deployment, and in the {@link StateIndex}, for a restore of the store.
 */
final class DeploymentState {
    /** In place of a savepoint's path, it selects the newest entry of the index. */
    static final String NEWEST = "/metastore/newest-state";
    /** The node looks for this text, and then starts no further JobManager. */
    static final String STOP_SETTLED = "the JobManager has recorded the result of an interrupted stop";
    /** Flink's own words, by which the deployment recognizes missing state. */
    private static final String NOT_FOUND = "Cannot find checkpoint or savepoint: ";
    private static final Logger LOG = LoggerFactory.getLogger(DeploymentState.class);

    private final Store store;
    private final StateIndex index;
    private final SavepointRestoreSettings intended;
    private final Optional<Hold> hold;
    private final boolean isStateful;
    private final String stopDirectory;

    private DeploymentState(Store store, Configuration configuration, Optional<Hold> hold) {
        this.store = store;
        this.hold = hold;
        index = new StateIndex(new Path(configuration.get(Settings.STATE_INDEX)));
        intended = SavepointRestoreSettings.fromConfiguration(configuration);
        isStateful = configuration.get(Settings.STATEFUL);
        stopDirectory = configuration.get(Settings.INTERRUPTED_STOP_DIR);
    }

    /** Returns nothing unless this process is the JobManager of a deployment. */
    static Optional<DeploymentState> of(Store store, Configuration configuration, Optional<Hold> hold) {
        boolean isDeployment = !configuration.get(Settings.STATE_INDEX).isEmpty();
        return isDeployment ? Optional.of(new DeploymentState(store, configuration, hold)) : Optional.empty();
    }

    /** An application's job has the id of its cluster. Flink 2.3 allows further ones, which have no state of ours. */
    boolean owns(JobID job) {
        return job.toString().equals(store.keys.cluster);
    }

    /** Returns the settings with which a job starts, given those that its program has left. */
    SavepointRestoreSettings restoreSettings(SavepointRestoreSettings ofProgram) throws IOException {
        boolean isProgramsOwn = ofProgram.restoreSavepoint() && !ofProgram.getRestorePath().equals(intended.getRestorePath());
        if (!isStateful && (isProgramsOwn || hold.isEmpty())) {
            return ofProgram;
        }
        // The configuration of a held job has a placeholder.
        String path = hold.isPresent() ? hold.get().path() : intended.getRestorePath();
        if (isProgramsOwn) {
            if (path == null) {
                throw new IOException("the program sets execution.state-recovery.path, but a deployment chooses the state of "
                        + "its jobs: remove that setting, and name the first savepoint in the deployment's run");
            }
            LOG.warn("Ignoring the program's execution.state-recovery.path; the deployment continues from {}.", path);
        }
        if (path == null) {
            return SavepointRestoreSettings.none();
        }
        // The default mode is NO_CLAIM. With another, Flink would delete the savepoint that a rollback needs.
        return SavepointRestoreSettings.forPath(path.equals(NEWEST) ? newest() : path,
                intended.allowNonRestoredState() || ofProgram.allowNonRestoredState());
    }

    /** Indexes the state that a job starts from. Returns the writes that go with the pointer to its plan. */
    List<JsonNode> starting(@Nullable String path, JobType type, boolean hasCheckpoints, Configuration job) throws IOException {
        if (isStateful && type == JobType.STREAMING && !hasCheckpoints) {
            // Flink would restart such a job from the state that it started with, even after a savepoint.
            job.set(RestartStrategyOptions.RESTART_STRATEGY, "none");
        }
        if (hasCheckpoints && path != null) {
            index.add(entry().put("path", path));
        } else {
            index.add(entry().put("unknown", hasCheckpoints ? "has completed no checkpoint" : "takes no checkpoints"));
        }
        return List.of(Json.put(store.keys.state(), Json.record().put("id", 0), 0));
    }

    /** Indexes a checkpoint. Returns the writes that go with the pointer to it. */
    List<JsonNode> completing(CompletedCheckpoint checkpoint) throws IOException {
        if (isOrigin(checkpoint)) {
            return List.of();
        }
        String path = checkpoint.getExternalPointer();
        index.add(entry().put("path", path));
        return List.of(Json.put(store.keys.state(), Json.record().put("id", checkpoint.getCheckpointID()).put("path", path), 0));
    }

    /** The index may name a later checkpoint, whose pointer was never written and whose transactions are now aborted. */
    void recovering(CompletedCheckpoint checkpoint) throws IOException {
        if (!isOrigin(checkpoint)) {
            index.add(entry().put("path", checkpoint.getExternalPointer()));
        }
    }

    /** Flink stores the snapshot that a job starts from like one of the job's own checkpoints. */
    private static boolean isOrigin(CompletedCheckpoint checkpoint) {
        return checkpoint.getProperties().isUnclaimed() || checkpoint.getProperties().isSavepoint();
    }

    /** A job that finishes may have stopped with a savepoint, of which Flink tells no store. */
    void finished() throws IOException {
        index.add(entry().put("unknown", "has stopped, probably with a savepoint savepoint-" + shortId() + "-*"));
    }

    /**
     * If the last JobManager died while it was stopping the job, records whether that savepoint exists, and fails. Flink
     * would recover the job from an earlier checkpoint, although the savepoint's output may be committed.
     */
    void settleInterruptedStop(Term term) throws IOException {
        if (stopDirectory.isEmpty()) {
            return;
        }
        Optional<Entry> recorded = store.get(store.keys.state());
        if (recorded.isPresent()) {
            long id = Json.field(recorded.get(), "id").asLong();
            ObjectNode state = (ObjectNode) Json.parse(recorded.get().value);
            Path directory = new Path(stopDirectory);
            for (FileStatus child : StateIndex.list(
                    EntropyInjector.removeEntropyMarkerIfPresent(directory.getFileSystem(), directory))) {
                boolean isOwn = child.getPath().getName().startsWith("savepoint-" + shortId() + "-");
                long found = isOwn ? checkpointId(child.getPath()) : 0;
                if (found > id) {
                    id = found;
                    state.put("id", id).put("path", child.getPath().toString()).put("is_savepoint", true);
                }
            }
            if (state.has("is_savepoint")) {
                index.add(entry().put("path", state.get("path").asText()));
            }
            term.write(Json.put(store.keys.state(), state.put("is_stop_settled", true), 0));
        }
        throw new IOException(STOP_SETTLED);
    }

    /** Returns 0 for a savepoint that is not complete. */
    private static long checkpointId(Path savepoint) throws IOException {
        try (DataInputStream in = new DataInputStream(savepoint.getFileSystem().open(new Path(savepoint, "_metadata")))) {
            if (in.readInt() != Checkpoints.HEADER_MAGIC_NUMBER) {
                throw new IOException(savepoint + " has damaged metadata");
            }
            // In every version of the format, the id follows the version.
            in.readInt();
            return in.readLong();
        } catch (FileNotFoundException e) {
            return 0;
        }
    }

    private String newest() throws IOException {
        JsonNode entry = index.newest().orElseThrow(() -> new IOException(NOT_FOUND + index + " has no entry"));
        if (entry.path("v").asInt() != 1 || !entry.hasNonNull("path")) {
            throw new IOException(NOT_FOUND + "the deployment's last job " + entry.path("job").asText() + " "
                    + entry.path("unknown").asText("has an entry of a newer format in " + index));
        }
        LOG.info("Continuing from {}, the newest state in {}.", entry.get("path").asText(), index);
        return entry.get("path").asText();
    }

    private ObjectNode entry() {
        return Json.record().put("job", store.keys.cluster);
    }

    /** The part of a job's id that Flink puts into the names of its savepoints. */
    private String shortId() {
        return store.keys.cluster.substring(0, 6);
    }
}
