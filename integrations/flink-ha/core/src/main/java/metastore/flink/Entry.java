package metastore.flink;

import java.util.Optional;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/** One version of a key. */
final class Entry {
    final String key;
    final String value;
    final long revision;
    final long lease;

    Entry(JsonNode kv) {
        key = Json.decode(kv.path("key"));
        value = Json.decode(kv.path("value"));
        revision = kv.path("mod_revision").asLong();
        lease = kv.path("lease").asLong();
    }

    /** Returns the key that the first operation of a transaction read. */
    static Optional<Entry> readBy(JsonNode txnResponse) {
        return Optional.ofNullable(txnResponse.at("/responses/0/response_range/kvs").get(0)).map(Entry::new);
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Entry && key.equals(((Entry) other).key) && revision == ((Entry) other).revision;
    }

    @Override
    public int hashCode() {
        return Long.hashCode(revision);
    }
}
