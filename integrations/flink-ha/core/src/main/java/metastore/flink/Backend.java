package metastore.flink;

import java.io.Serializable;
import java.util.Collection;
import java.util.Locale;
import java.util.concurrent.Executor;
import java.util.function.Function;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.fs.Path;
import org.apache.flink.runtime.checkpoint.CheckpointIDCounter;
import org.apache.flink.runtime.checkpoint.CheckpointStoreUtil;
import org.apache.flink.runtime.checkpoint.CompletedCheckpoint;
import org.apache.flink.runtime.checkpoint.CompletedCheckpointStore;
import org.apache.flink.runtime.checkpoint.DefaultCompletedCheckpointStore;
import org.apache.flink.runtime.checkpoint.DefaultCompletedCheckpointStoreUtils;
import org.apache.flink.runtime.highavailability.HighAvailabilityServicesUtils;
import org.apache.flink.runtime.state.SharedStateRegistry;

/**
 * Creates the stores that both Flink versions need. Flink creates most of them again after each election. Those keep
 * the term of their creation, so a component that is still stopping cannot write in this process's next term.
 */
final class Backend {
    /** Flink sorts checkpoints by name. */
    static final CheckpointStoreUtil CHECKPOINT_NAMES = new CheckpointStoreUtil() {
        @Override
        public String checkpointIDToName(long id) {
            return String.format(Locale.ROOT, "%019d", id);
        }

        @Override
        public long nameToCheckpointID(String name) {
            return name.matches("[0-9]{19}") ? Long.parseLong(name) : INVALID_CHECKPOINT_ID;
        }
    };

    final Store store;
    final Keys keys;
    final Election election;
    private final Path directory;

    Backend(Configuration configuration) {
        Settings settings = new Settings(configuration);
        directory = HighAvailabilityServicesUtils.getClusterHighAvailableStoragePath(configuration);
        store = Store.connect(settings);
        keys = store.keys;
        election = new Election(store);
    }

    <T extends Serializable> HandleStore<T> handles(String prefix, String kind) {
        Term term = election.term();
        return new HandleStore<>(store, () -> term, prefix, directory, kind);
    }

    /** A result store lives as long as the process, so it writes in whichever term is current. */
    <T extends Serializable> DirtyResults<T> results(String prefix) {
        return new DirtyResults<>(new HandleStore<>(store, election::term, prefix, directory, "result"));
    }

    CheckpointIDCounter counter(JobID job) {
        return new IdCounter(store, election.term(), keys.counter(job));
    }

    CompletedCheckpointStore checkpoints(JobID job, int retained, Executor executor,
            Function<Collection<CompletedCheckpoint>, SharedStateRegistry> registry) throws Exception {
        HandleStore<CompletedCheckpoint> handles = handles(keys.checkpoints(job), "checkpoint");
        Collection<CompletedCheckpoint> recovered =
                DefaultCompletedCheckpointStoreUtils.retrieveCompletedCheckpoints(handles, CHECKPOINT_NAMES);
        return new DefaultCompletedCheckpointStore<>(
                retained, handles, CHECKPOINT_NAMES, recovered, registry.apply(recovered), executor);
    }
}
