package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;

import java.nio.file.Files;
import java.util.List;
import java.util.UUID;
import java.util.stream.Collectors;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

/** Pins the keys and values in the store, which every later release must read. */
class FormatTest {
    @RegisterExtension final Leader cluster = new Leader();

    @Test
    void version1IsWritten() throws Exception {
        Configuration configuration = Replica.shared().configuration();
        configuration.set(HighAvailabilityOptions.HA_CLUSTER_ID, "prices");
        JobManager leader = cluster.start(configuration);
        UUID session = leader.lead("http://flink-1:8081");
        Backend backend = leader.services.backend;
        Keys keys = backend.keys;
        JobID job = new JobID(0xb, 0xa);
        backend.counter(job).setCount(43);
        backend.handles(keys.checkpoints(job), "checkpoint").addAndLock(Backend.CHECKPOINT_NAMES.checkpointIDToName(42), "");
        for (String prefix : List.of(keys.plans(), keys.applications(), keys.jobResults(), keys.applicationResults())) {
            backend.handles(prefix, "file").addAndLock(job.toString(), "");
        }
        List<String> stored = backend.store.read(keys.root()).entries.values().stream()
                .map(entry -> entry.key + " " + entry.value.replace(session.toString(), "SESSION")
                        .replaceAll("file:[^\"]*(/prices/[a-z]+-)[0-9a-f]+", "file:/storage$1RANDOM"))
                .collect(Collectors.toList());
        assertThat(stored).isEqualTo(Files.readAllLines(Replica.REPOSITORY.resolve("integrations/flink-ha/testdata/v1.txt")));

        // Dispatchers and nodes are tested with this file.
        String sample = Files.readString(Replica.REPOSITORY.resolve("crates/domain/records/testdata/flink-leader.json"));
        JsonNode read = Json.parse(sample);
        JsonNode written = Json.parse(backend.store.get(keys.leader()).get().value);
        assertThat(written.fieldNames()).toIterable().containsExactlyElementsOf(() -> read.fieldNames());
        assertThat(written.get("rest")).isEqualTo(read.get("rest"));
    }
}
