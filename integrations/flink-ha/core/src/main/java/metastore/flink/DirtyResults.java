package metastore.flink;

import java.io.IOException;
import java.io.Serializable;
import java.util.HashSet;
import java.util.NoSuchElementException;
import java.util.Set;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.runtime.persistence.StateHandleStore.NotExistException;
import org.apache.flink.runtime.state.RetrievableStateHandle;
import org.apache.flink.util.AbstractID;
import org.apache.flink.util.FlinkException;

/**
 * The results of ended jobs or applications whose cleanup is not complete. Writing one decides that the job is never
 * recovered, so it is fenced like every other write.
 */
final class DirtyResults<T extends Serializable> {
    private final HandleStore<T> handles;

    DirtyResults(HandleStore<T> handles) {
        this.handles = handles;
    }

    void add(AbstractID id, T result) throws IOException {
        try {
            handles.addAndLock(id.toString(), result);
        } catch (FlinkException e) {
            throw new IOException(e);
        }
    }

    boolean has(AbstractID id) throws IOException {
        return handles.exists(id.toString()).isExisting();
    }

    T get(AbstractID id) throws IOException {
        try {
            return read(handles.getAndLock(id.toString()));
        } catch (NotExistException e) {
            throw new NoSuchElementException(e.getMessage());
        }
    }

    Set<T> all() throws IOException {
        Set<T> results = new HashSet<>();
        for (Tuple2<RetrievableStateHandle<T>, String> entry : handles.getAllAndLock()) {
            results.add(read(entry.f0));
        }
        return results;
    }

    void remove(AbstractID id) throws IOException {
        handles.releaseAndTryRemove(id.toString());
    }

    private T read(RetrievableStateHandle<T> handle) throws IOException {
        try {
            return handle.retrieveState();
        } catch (ClassNotFoundException e) {
            throw new IOException("a result in " + handles + " is from another Flink version", e);
        }
    }
}
