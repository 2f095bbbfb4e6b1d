package metastore.flink;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.util.Base64;
import java.util.List;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.MissingNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ObjectNode;

/** Builds the messages of the store's JSON gateway, and the records in its values. Flink provides the Jackson. */
final class Json {
    private static final ObjectMapper MAPPER = new ObjectMapper();
    /** The format version in the field "v" of every value. */
    private static final int VERSION = 1;

    private Json() {}

    static ObjectNode object() {
        return MAPPER.createObjectNode();
    }

    /** Returns a missing node for text that is not JSON. */
    static JsonNode parse(String text) {
        try {
            return MAPPER.readTree(text);
        } catch (IOException e) {
            return MissingNode.getInstance();
        }
    }

    static ObjectNode record() {
        return object().put("v", VERSION);
    }

    /** Returns a field of the record in a value, which must have it. */
    static JsonNode field(Entry entry, String name) throws IOException {
        JsonNode record = parse(entry.value);
        if (record.path("v").asInt() != VERSION || !record.hasNonNull(name)) {
            throw new IOException("the value of " + entry.key + " is damaged, or from a newer metastore-flink-ha JAR");
        }
        return record.get(name);
    }

    /** Selects one key or, if it ends with a slash, all keys with that prefix. */
    static ObjectNode range(String key) {
        ObjectNode range = object().put("key", encode(key));
        return key.endsWith("/") ? range.put("range_end", encode(key.substring(0, key.length() - 1) + "0")) : range;
    }

    static JsonNode get(String key) {
        return object().set("request_range", range(key));
    }

    /** A lease of 0 keeps the key until it is deleted. */
    static JsonNode put(String key, JsonNode value, long lease) {
        return object().set("request_put", range(key).put("value", encode(value.toString())).put("lease", lease));
    }

    static JsonNode delete(String key) {
        return object().set("request_delete_range", range(key));
    }

    /** A missing key has the revision 0. */
    static JsonNode hasRevision(String key, long revision) {
        return range(key).put("target", "MOD").put("mod_revision", revision);
    }

    static JsonNode hasLease(String key, long lease) {
        return range(key).put("target", "LEASE").put("lease", lease);
    }

    static ObjectNode txn(List<JsonNode> compares, List<JsonNode> success, List<JsonNode> failure) {
        ObjectNode txn = object();
        txn.putArray("compare").addAll(compares);
        txn.putArray("success").addAll(success);
        txn.putArray("failure").addAll(failure);
        return txn;
    }

    static long revision(JsonNode response) {
        return response.path("header").path("revision").asLong();
    }

    static String decode(JsonNode bytes) {
        return new String(Base64.getDecoder().decode(bytes.asText()), UTF_8);
    }

    private static String encode(String text) {
        return Base64.getEncoder().encodeToString(text.getBytes(UTF_8));
    }
}
