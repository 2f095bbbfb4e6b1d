package metastore.flink;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;

import java.nio.file.Path;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.runtime.jobgraph.JobType;
import org.apache.flink.runtime.jobgraph.SavepointRestoreSettings;
import org.apache.flink.runtime.leaderelection.LeaderContender;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;

class HoldTest implements LeaderContender {
    private static final SavepointRestoreSettings PLACEHOLDER = SavepointRestoreSettings.forPath("/held-back", true);

    @RegisterExtension final Leader leader = new Leader();
    @TempDir Path files;
    private final JobID job = new JobID();
    private final BlockingQueue<String> calls = new LinkedBlockingQueue<>();
    private Backend backend;

    @Test
    void aJobIsStoredAndElectedOnlyAfterItsRelease() throws Exception {
        submit(true);
        write(Json.record().put("other", "an unreadable record releases nothing"));
        assertThat(calls.poll(500, MILLISECONDS)).isNull();
        write(Json.record().put("path", "s3://own"));
        assertThat(List.of(calls.poll(30, SECONDS), calls.poll(30, SECONDS))).containsExactly("stored", "granted");
        assertThat(Json.field(backend.store.get(backend.keys.leader()).orElseThrow(), "awaits_release").asBoolean()).isTrue();
        assertThat(restoreSettings()).isEqualTo(SavepointRestoreSettings.forPath("s3://own", true));
    }

    @Test
    void aStatelessJobDoesNotStartFromThePlaceholder() throws Exception {
        submit(false);
        write(Json.record().putNull("path"));
        assertThat(calls.poll(30, SECONDS)).isEqualTo("stored");
        assertThat(restoreSettings()).isEqualTo(SavepointRestoreSettings.none());
    }

    @Test
    void aJobThatIsCancelledWhileItWaitsNeverStarts() throws Exception {
        submit(true).revokeLeadership();
        write(Json.record().put("path", "s3://own"));
        assertThat(calls.poll(30, SECONDS)).isEqualTo("revoked");
        assertThat(calls.poll(500, MILLISECONDS)).isNull();
    }

    @Override
    public void grantLeadership(UUID session) {
        calls.add("granted");
    }

    @Override
    public void revokeLeadership() {
        calls.add("revoked");
    }

    @Override
    public void handleError(Exception error) {
        calls.add(error.toString());
    }

    private LeaderContender submit(boolean isStateful) throws Exception {
        Configuration configuration = Replica.shared().configuration();
        configuration.set(HighAvailabilityOptions.HA_CLUSTER_ID, job.toString());
        configuration.set(Settings.STATE_INDEX, files.toUri().toString());
        configuration.set(Settings.STATEFUL, isStateful);
        configuration.set(Settings.HELD, true);
        SavepointRestoreSettings.toConfiguration(PLACEHOLDER, configuration);
        backend = leader.elect(configuration).backend;
        backend.storePlan(job, () -> new Graph(JobType.STREAMING, false), () -> calls.add("stored"));
        LeaderContender delayed = backend.hold.orElseThrow().delay(job, this);
        delayed.grantLeadership(UUID.randomUUID());
        return delayed;
    }

    private void write(JsonNode start) throws StoreException {
        backend.election.term().write(Json.put(backend.keys.start(), start, 0));
    }

    private SavepointRestoreSettings restoreSettings() throws Exception {
        return backend.deployment(job).orElseThrow().restoreSettings(PLACEHOLDER);
    }
}
