package metastore.flink;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStream;
import java.util.Locale;
import java.util.NavigableSet;
import java.util.Optional;
import java.util.TreeSet;
import org.apache.flink.core.fs.FSDataOutputStream;
import org.apache.flink.core.fs.FileStatus;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.Path;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Names the newest state of a deployment in its state directory, where it outlives a restore of the store. Each entry is
 * a numbered file that is written before the earlier ones are deleted, because no file system replaces one atomically
 * everywhere. Only one JobManager of a deployment runs at a time.
 */
final class StateIndex {
    private static final Logger LOG = LoggerFactory.getLogger(StateIndex.class);
    private static final int MAX_ENTRY_BYTES = 1 << 16;

    private final Path directory;
    /** The numbers of the files; null until they are listed. */
    private NavigableSet<Long> numbers;

    StateIndex(Path directory) {
        this.directory = directory;
    }

    synchronized void add(JsonNode entry) throws IOException {
        long number = numbers().isEmpty() ? 1 : numbers.last() + 1;
        // Also if the write fails, because it may leave a file.
        numbers.add(number);
        try (FSDataOutputStream out = directory.getFileSystem().create(file(number), FileSystem.WriteMode.OVERWRITE)) {
            out.write(entry.toString().getBytes(UTF_8));
            out.sync();
        }
        try {
            while (numbers.first() < number) {
                directory.getFileSystem().delete(file(numbers.first()), false);
                numbers.pollFirst();
            }
        } catch (IOException e) {
            LOG.warn("Failed to delete an old entry of {}: {}", directory, e.getMessage());
        }
    }

    /** Skips an entry whose write was interrupted: nothing has been committed on the strength of it. */
    synchronized Optional<JsonNode> newest() throws IOException {
        for (long number : numbers().descendingSet()) {
            try (InputStream in = directory.getFileSystem().open(file(number))) {
                JsonNode entry = Json.parse(new String(in.readNBytes(MAX_ENTRY_BYTES), UTF_8));
                if (entry.isObject()) {
                    return Optional.of(entry);
                }
            } catch (FileNotFoundException e) {
                LOG.debug("The entry {} of {} was never written.", number, directory);
            }
        }
        return Optional.empty();
    }

    @Override
    public String toString() {
        return directory.toString();
    }

    /** Returns the children of a directory, which need not exist. */
    static FileStatus[] list(Path directory) throws IOException {
        FileSystem files = directory.getFileSystem();
        if (!files.exists(directory)) {
            return new FileStatus[0];
        }
        FileStatus[] children = files.listStatus(directory);
        if (children == null) {
            throw new IOException("failed to list " + directory);
        }
        return children;
    }

    private NavigableSet<Long> numbers() throws IOException {
        if (numbers == null) {
            NavigableSet<Long> found = new TreeSet<>();
            for (FileStatus child : list(directory)) {
                if (child.getPath().getName().matches("[0-9]{18}")) {
                    found.add(Long.parseLong(child.getPath().getName()));
                }
            }
            numbers = found;
        }
        return numbers;
    }

    private Path file(long number) {
        return new Path(directory, String.format(Locale.ROOT, "%018d", number));
    }
}
