package metastore.flink;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;

/** A file through which a JobManager reports to its node. A session cluster has none. */
final class NodeFile {
    private final String path;

    NodeFile(String path) {
        this.path = path;
    }

    boolean isWanted() {
        return !path.isEmpty();
    }

    /** Replaces the content at once. */
    void write(String text) {
        try {
            if (isWanted()) {
                Path next = Files.write(Path.of(path + ".new"), text.getBytes(UTF_8));
                Files.move(next, Path.of(path), StandardCopyOption.ATOMIC_MOVE);
            }
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }
}
