package metastore.flink;

import java.io.IOException;
import java.io.Serializable;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Optional;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import metastore.flink.StoreException.Outcome;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.core.fs.FSDataOutputStream;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.Path;
import org.apache.flink.runtime.persistence.PossibleInconsistentStateException;
import org.apache.flink.runtime.persistence.StateHandleStore;
import org.apache.flink.runtime.persistence.StringResourceVersion;
import org.apache.flink.runtime.state.RetrievableStateHandle;
import org.apache.flink.runtime.state.RetrievableStreamStateHandle;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.util.FileUtils;
import org.apache.flink.util.InstantiationUtil;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Keeps objects as files in shared storage, with a pointer to each under one prefix of the store. A file is written
 * before its pointer and deleted after it, so a crash can leave an unused file but no dangling pointer. Flink's locks
 * are not needed, because only the leader can delete.
 */
final class HandleStore<T extends Serializable> implements StateHandleStore<T, StringResourceVersion> {
    /** Sees each new object before it is stored. */
    interface Observer<T> {
        /** May change the object. Returns further writes for the transaction that adds its pointer. */
        List<JsonNode> adding(T state) throws IOException;
    }

    private static final Logger LOG = LoggerFactory.getLogger(HandleStore.class);

    private final Store store;
    private final Supplier<Term> term;
    private final String prefix;
    private final Path directory;
    /** The start of each file's name. */
    private final String kind;
    private final Observer<T> observer;

    HandleStore(Store store, Supplier<Term> term, String prefix, Path directory, String kind, Observer<T> observer) {
        this.store = store;
        this.term = term;
        this.prefix = prefix;
        this.directory = directory;
        this.kind = kind;
        this.observer = observer;
    }

    @Override
    public RetrievableStateHandle<T> addAndLock(String name, T state)
            throws IOException, AlreadyExistException, PossibleInconsistentStateException {
        return putIf(name, 0, state, observer.adding(state))
                .orElseThrow(() -> new AlreadyExistException(prefix + name + " already exists"));
    }

    @Override
    public void replace(String name, StringResourceVersion version, T state)
            throws IOException, NotExistException, PossibleInconsistentStateException {
        Entry old = existing(name);
        if (!versionOf(old).equals(version) || putIf(name, old.revision, state, List.of()).isEmpty()) {
            throw new IOException(prefix + name + " has changed since revision " + version.getValue());
        }
        discard(old);
    }

    @Override
    public StringResourceVersion exists(String name) throws IOException {
        return store.get(prefix + name).map(HandleStore::versionOf).orElse(StringResourceVersion.notExisting());
    }

    @Override
    public RetrievableStateHandle<T> getAndLock(String name) throws IOException, NotExistException {
        return handle(existing(name));
    }

    /** A damaged pointer fails the call. Skipping it would restore a job from older state, or from none. */
    @Override
    public List<Tuple2<RetrievableStateHandle<T>, String>> getAllAndLock() throws IOException {
        List<Tuple2<RetrievableStateHandle<T>, String>> all = new ArrayList<>();
        for (Entry entry : store.read(prefix).entries.values()) {
            all.add(Tuple2.of(handle(entry), entry.key.substring(prefix.length())));
        }
        return all;
    }

    @Override
    public Collection<String> getAllHandles() throws IOException {
        return store.read(prefix).entries.keySet().stream().map(key -> key.substring(prefix.length()))
                .collect(Collectors.toList());
    }

    /** Never returns false: Flink ignores that result, and would delete the files of a checkpoint that stays. */
    @Override
    public boolean releaseAndTryRemove(String name) throws IOException {
        Optional<Entry> pointer = store.get(prefix + name);
        // Also without a pointer, because a successor that has subsumed a checkpoint may still use its shared state.
        term.get().write(Json.delete(prefix + name));
        pointer.ifPresent(this::discard);
        return true;
    }

    @Override
    public void clearEntries() throws IOException {
        term.get().write(Json.delete(prefix));
    }

    @Override
    public void release(String name) {}

    @Override
    public void releaseAll() {}

    @Override
    public String toString() {
        return "Metastore " + prefix;
    }

    /** Returns nothing if the key has another revision. */
    private Optional<RetrievableStateHandle<T>> putIf(String name, long revision, T state, List<JsonNode> others)
            throws IOException, PossibleInconsistentStateException {
        Path file = new Path(directory, FileUtils.getRandomFilename(kind + "-"));
        boolean mayBeReferenced = false;
        try {
            long bytes = write(file, state);
            JsonNode pointer = Json.record().put("path", file.toString()).put("bytes", bytes);
            mayBeReferenced = term.get().putIf(prefix + name, revision, pointer, others);
            return mayBeReferenced ? Optional.of(new RetrievableStreamStateHandle<>(file, bytes)) : Optional.empty();
        } catch (StoreException e) {
            mayBeReferenced = e.outcome == Outcome.UNKNOWN;
            if (mayBeReferenced) {
                // With any other exception, Flink deletes the checkpoint's files.
                throw new PossibleInconsistentStateException("failed to write " + prefix + name, e);
            }
            throw e;
        } finally {
            if (!mayBeReferenced) {
                delete(file);
            }
        }
    }

    private static long write(Path file, Serializable state) throws IOException {
        try (FSDataOutputStream out = file.getFileSystem().create(file, FileSystem.WriteMode.NO_OVERWRITE)) {
            InstantiationUtil.serializeObject(out, state);
            return out.getPos();
        }
    }

    private Entry existing(String name) throws IOException, NotExistException {
        return store.get(prefix + name).orElseThrow(() -> new NotExistException(prefix + name + " does not exist"));
    }

    private RetrievableStateHandle<T> handle(Entry pointer) throws IOException {
        return new RetrievableStreamStateHandle<>(fileOf(pointer), Json.field(pointer, "bytes").asLong());
    }

    private void discard(Entry pointer) {
        try {
            delete(fileOf(pointer));
        } catch (IOException e) {
            LOG.warn("Failed to delete the file of a removed pointer: {}", e.getMessage());
        }
    }

    private static void delete(Path file) {
        try {
            file.getFileSystem().delete(file, false);
        } catch (IOException e) {
            LOG.warn("Failed to delete the unused file {}.", file, e);
        }
    }

    private static Path fileOf(Entry pointer) throws IOException {
        return new Path(Json.field(pointer, "path").asText());
    }

    private static StringResourceVersion versionOf(Entry entry) {
        return StringResourceVersion.valueOf(Long.toString(entry.revision));
    }
}
