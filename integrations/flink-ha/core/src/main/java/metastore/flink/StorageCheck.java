package metastore.flink;

import java.io.File;
import java.io.IOException;
import java.util.List;
import java.util.Optional;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.StateBackendOptions;
import org.apache.flink.core.fs.Path;
import org.apache.flink.core.fs.UnsupportedFileSystemSchemeException;
import org.apache.flink.runtime.util.EnvironmentInformation;

/** Finds the settings of a job's checkpoints that Flink would reject only when it starts the job, or that would lose them. */
final class StorageCheck {
    private static final List<String> BACKENDS = EnvironmentInformation.getVersion().startsWith("1.")
            ? List.of("hashmap", "rocksdb", "jobmanager", "filesystem") : List.of("hashmap", "rocksdb", "forst");

    private StorageCheck() {}

    /** Returns why a held job would fail. The state directory is left out, because a dry run may not write there. */
    static Optional<String> problem(Configuration job, Configuration cluster) {
        String backend = job.getOptional(StateBackendOptions.STATE_BACKEND)
                .orElse(cluster.get(StateBackendOptions.STATE_BACKEND));
        // Any other kind of name may be the class of a factory.
        if (backend != null && backend.matches("[a-z-]+") && !BACKENDS.contains(backend)) {
            return Optional.of("state.backend.type: there is no backend " + backend + " in this version of Flink; use one of "
                    + String.join(", ", BACKENDS));
        }
        String stateDirectory = cluster.get(Settings.STATE_DIR);
        if (stateDirectory.isEmpty()) {
            return Optional.empty();
        }
        return loss(job, cluster).or(() -> directory(job, cluster).flatMap(directory -> problemOf(directory, stateDirectory)));
    }

    /** Returns why the job's checkpoints would be deleted with its processes. It contacts no remote storage. */
    static Optional<String> loss(Configuration job, Configuration cluster) {
        return directory(job, cluster).filter(directory -> isPrivate(directory, cluster))
                .map(directory -> "the job would lose its checkpoints in " + directory + ", because that directory is deleted "
                        + "with each process; remove that setting to use the state directory, or see job.sandbox.write-paths");
    }

    private static Optional<Path> directory(Configuration job, Configuration cluster) {
        return job.getOptional(CheckpointingOptions.CHECKPOINTS_DIRECTORY)
                .or(() -> cluster.getOptional(CheckpointingOptions.CHECKPOINTS_DIRECTORY)).map(Path::new);
    }

    /** Of the node's directories that contain a path, the innermost one decides. */
    private static boolean isPrivate(Path directory, Configuration cluster) {
        return "file".equals(directory.toUri().getScheme())
                && depth(directory, cluster.get(Settings.PRIVATE_DIRS)) > depth(directory, cluster.get(Settings.SHARED_DIRS));
    }

    private static int depth(Path directory, String parents) {
        int deepest = -1;
        for (String parent : parents.split(":")) {
            if (!parent.isEmpty() && real(directory.getPath()).startsWith(real(parent))) {
                deepest = Math.max(deepest, real(parent).getNameCount());
            }
        }
        return deepest;
    }

    private static java.nio.file.Path real(String path) {
        try {
            return new File(path).getCanonicalFile().toPath();
        } catch (IOException e) {
            return new File(path).toPath();
        }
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
