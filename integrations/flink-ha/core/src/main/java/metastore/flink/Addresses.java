package metastore.flink;

import java.io.IOException;
import java.util.HashMap;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import javax.annotation.Nullable;
import org.apache.flink.runtime.leaderelection.LeaderInformation;
import org.apache.flink.runtime.leaderretrieval.DefaultLeaderRetrievalService;
import org.apache.flink.runtime.leaderretrieval.LeaderRetrievalEventHandler;
import org.apache.flink.runtime.leaderretrieval.LeaderRetrievalService;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.util.concurrent.ExecutorThreadFactory;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Tells Flink the addresses of the leader's components. All retrievers of a process share one watch. */
final class Addresses implements AutoCloseable {
    private static final Logger LOG = LoggerFactory.getLogger(Addresses.class);

    private final Store store;
    /** Owns the fields below. Flink drops a notification that arrives on the thread that starts the retriever. */
    private final ThreadPoolExecutor events = new ThreadPoolExecutor(1, 1, 0, TimeUnit.SECONDS,
            new LinkedBlockingQueue<>(), new ExecutorThreadFactory("metastore-addresses"),
            new ThreadPoolExecutor.DiscardPolicy());
    /** The key that each handler follows. */
    private final Map<LeaderRetrievalEventHandler, String> handlers = new HashMap<>();
    private Map<String, Entry> known = Map.of();
    @Nullable private Watch watch;

    Addresses(Store store) {
        this.store = store;
    }

    static JsonNode record(LeaderInformation information) {
        return Json.record().put("session", String.valueOf(information.getLeaderSessionID()))
                .put("address", information.getLeaderAddress());
    }

    LeaderRetrievalService retriever(String component) {
        return new DefaultLeaderRetrievalService((handler, errors) -> {
            events.execute(() -> add(handler, store.keys.addresses() + component));
            return () -> events.execute(() -> handlers.remove(handler));
        });
    }

    @Override
    public void close() {
        events.execute(() -> {
            if (watch != null) {
                watch.close();
            }
        });
        events.shutdown();
    }

    private void add(LeaderRetrievalEventHandler handler, String key) {
        if (watch == null) {
            watch = new Watch(store, store.keys.addresses(), snapshot -> events.execute(() -> update(snapshot)));
        }
        handlers.put(handler, key);
        notify(handler, key);
    }

    private void update(Snapshot snapshot) {
        known = snapshot.entries;
        handlers.forEach(this::notify);
    }

    /** Flink's handler ignores an address that has not changed. */
    private void notify(LeaderRetrievalEventHandler handler, String key) {
        LeaderInformation information = LeaderInformation.empty();
        Entry entry = known.get(key);
        try {
            if (entry != null) {
                UUID session = UUID.fromString(Json.field(entry, "session").asText());
                information = LeaderInformation.known(session, Json.field(entry, "address").asText());
            }
        } catch (IOException | IllegalArgumentException e) {
            LOG.warn("Ignoring the unreadable address in {}: {}", key, e.getMessage());
        }
        handler.notifyLeaderAddress(information);
    }
}
