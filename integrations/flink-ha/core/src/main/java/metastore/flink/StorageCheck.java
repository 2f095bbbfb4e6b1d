package metastore.flink;

import java.io.File;
import java.io.IOException;
import java.util.Optional;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.StateBackendOptions;
import org.apache.flink.core.fs.Path;
import org.apache.flink.core.fs.UnsupportedFileSystemSchemeException;

/** Finds the settings of a held job's checkpoints that Flink would reject only when it starts the job. It writes nothing. */
final class StorageCheck {
    private static final String BACKENDS = "hashmap|rocksdb|forst|jobmanager|filesystem";

    private StorageCheck() {}

    /** Returns why the job would fail. The state directory is left out, because a dry run may not write there. */
    static Optional<String> problem(Configuration job, Configuration cluster) {
        String backend = job.getOptional(StateBackendOptions.STATE_BACKEND)
                .orElse(cluster.get(StateBackendOptions.STATE_BACKEND));
        // Any other kind of name may be the class of a factory.
        if (backend != null && backend.matches("[a-z-]+") && !backend.matches(BACKENDS)) {
            return Optional.of("state.backend.type: there is no backend " + backend + "; use hashmap, rocksdb or forst");
        }
        return job.getOptional(CheckpointingOptions.CHECKPOINTS_DIRECTORY)
                .or(() -> cluster.getOptional(CheckpointingOptions.CHECKPOINTS_DIRECTORY))
                .filter(directory -> !cluster.get(Settings.STATE_DIR).isEmpty())
                .flatMap(directory -> problemOf(new Path(directory), cluster.get(Settings.STATE_DIR)));
    }

    private static Optional<String> problemOf(Path directory, String stateDirectory) {
        String start = "the job cannot write its checkpoints to " + directory + ": ";
        String remedy = "; remove that setting to use the state directory";
        try {
            if (!"file".equals(directory.getFileSystem().getUri().getScheme())
                    || directory.getPath().startsWith(new Path(stateDirectory).getPath() + "/")) {
                return Optional.empty();
            }
        } catch (UnsupportedFileSystemSchemeException e) {
            return Optional.of(start + "Flink has no plugin for that file system" + remedy);
        } catch (IOException e) {
            return Optional.empty();
        }
        File existing = new File(directory.getPath()).getAbsoluteFile();
        while (!existing.exists()) {
            existing = existing.getParentFile();
        }
        return existing.canWrite() ? Optional.empty()
                : Optional.of(start + existing + " is read-only" + remedy + ", or see job.sandbox.write-paths");
    }
}
