package metastore.flink;

import java.util.SortedMap;
import java.util.TreeMap;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/** The keys of a range at one revision. It is not changed after its construction. */
final class Snapshot {
    final SortedMap<String, Entry> entries = new TreeMap<>();
    final long revision;

    Snapshot(JsonNode rangeResponse) {
        for (JsonNode kv : rangeResponse.path("kvs")) {
            Entry entry = new Entry(kv);
            entries.put(entry.key, entry);
        }
        revision = Json.revision(rangeResponse);
    }

    /** Applies the events of a watch response. */
    Snapshot(Snapshot before, JsonNode events) {
        entries.putAll(before.entries);
        long last = before.revision;
        for (JsonNode event : events) {
            Entry entry = new Entry(event.path("kv"));
            if (event.path("type").asText().equals("DELETE")) {
                entries.remove(entry.key);
            } else {
                entries.put(entry.key, entry);
            }
            last = entry.revision;
        }
        revision = last;
    }
}
