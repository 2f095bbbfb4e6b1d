package metastore.flink;

import java.time.Duration;
import java.util.function.Consumer;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Follows a key or a prefix on its own thread. When the stream ends for any reason, compaction included, it reads the
 * keys again. During an outage it reports nothing, so the last known addresses stay in use.
 */
final class Watch implements AutoCloseable {
    private static final Logger LOG = LoggerFactory.getLogger(Watch.class);
    // A TaskManager runs its old tasks until its watch reports the new leader. So these two add up to less than 5 s.
    private static final Duration PROBE_INTERVAL = Duration.ofSeconds(3);
    private static final Duration PROBE_TIMEOUT = Duration.ofMillis(1500);

    private final Store store;
    private final String key;
    private final Consumer<Snapshot> listener;
    private final Thread thread;

    Watch(Store store, String key, Consumer<Snapshot> listener) {
        this.store = store;
        this.key = key;
        this.listener = listener;
        thread = new Thread(this::run, "metastore-watch");
        thread.setDaemon(true);
        thread.start();
    }

    @Override
    public void close() {
        thread.interrupt();
    }

    private void run() {
        try {
            do {
                try {
                    follow();
                } catch (StoreException e) {
                    if (!thread.isInterrupted()) {
                        LOG.warn("Failed to watch {}; retrying: {}", key, e.getMessage());
                    }
                    Thread.sleep(store.settings.renewal().toMillis());
                }
            } while (Store.pause());
        } catch (InterruptedException e) {
            LOG.debug("Stopped watching {}.", key);
        }
    }

    private void follow() throws StoreException, InterruptedException {
        Snapshot known = store.read(key);
        listener.accept(known);
        try (WatchStream stream = store.watch(key, known.revision)) {
            while (true) {
                String line = stream.next(PROBE_INTERVAL);
                if (line == null) {
                    if (!isCurrent(stream, known)) {
                        return;
                    }
                    continue;
                }
                JsonNode result = Json.parse(line).path("result");
                if (!result.isObject() || result.path("canceled").asBoolean()) {
                    return;
                }
                if (result.has("events")) {
                    known = new Snapshot(known, result.get("events"));
                    listener.accept(known);
                }
            }
        }
    }

    /** Probes the replica of a silent stream, because a frozen or unreachable one is as silent as an idle one. */
    private boolean isCurrent(WatchStream stream, Snapshot known) {
        // On a slow store, the probe's timeout grows by as much as that of other requests.
        Duration timeout = PROBE_TIMEOUT.plus(store.requestTimeout()).minus(store.settings.requestTimeout());
        try {
            return store.endpoint().equals(stream.endpoint)
                    && new Snapshot(store.call("kv/range", Json.range(key), timeout)).entries.equals(known.entries);
        } catch (StoreException e) {
            LOG.debug("Failed to probe the watch of {}; watching again: {}", key, e.getMessage());
            return false;
        }
    }
}
