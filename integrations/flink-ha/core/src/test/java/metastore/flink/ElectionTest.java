package metastore.flink;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import metastore.flink.Proxy.Fault;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.checkpoint.CheckpointIDCounter;
import org.apache.flink.runtime.highavailability.ClientHighAvailabilityServices;
import org.apache.flink.runtime.leaderretrieval.LeaderRetrievalListener;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;

class ElectionTest {
    @RegisterExtension final Leader cluster = new Leader();
    private Configuration configuration;
    private Store store;

    @BeforeEach
    void connect() throws Exception {
        configuration = Replica.shared().configuration();
        store = Store.connect(new Settings(configuration));
    }

    @Test
    void aStandbyTakesOverWithoutWaitingForTheLeaseOfALeaderThatStops() throws Exception {
        configuration.setString(Settings.LEASE.key(), "1 h");
        JobManager first = cluster.start(configuration);
        UUID session = first.lead("http://first");
        JobManager second = cluster.start(configuration);
        try (Client client = new Client(configuration)) {
            client.isTold("http://first " + session);
            assertThat(second.events).isEmpty();
            first.close();
            client.isTold("null null");
            client.isTold("http://second " + second.lead("http://second"));
        }
        assertThat(Json.field(store.get(store.keys.leader()).get(), "rest").asText()).isEqualTo("http://second");
    }

    @Test
    void onlyAHigherEpochEndsTheLeaseOfTheLeader() throws Exception {
        configuration.setString(Settings.LEASE.key(), "1 h");
        JobManager first = cluster.start(configuration.clone().set(Settings.EPOCH, 1L));
        first.granted();
        JobManager second = cluster.start(configuration.clone().set(Settings.EPOCH, 2L));
        first.revoked();
        second.lead("http://second");
        assertThat(first.events.poll(1, SECONDS)).isNull();
        assertThat(second.events).isEmpty();
    }

    @Test
    void aStandbyLeadsOnlyAfterItsPromotion(@TempDir Path files) throws Exception {
        configuration.setString(Settings.LEASE.key(), "1 h");
        Path ready = files.resolve("ready");
        JobManager standby = cluster.start(configuration.clone().set(Settings.EPOCH, 2L)
                .set(Settings.STANDBY_READY_FILE, ready.toString())
                .set(Settings.STANDBY_PROMOTION_FILE, files.resolve("promoted").toString()));
        for (int seconds = 0; seconds < 120 && !Files.exists(ready); seconds++) {
            assertThat(standby.events.poll(1, SECONDS)).isNull();
        }
        assertThat(ready).exists();
        JobManager first = cluster.start(configuration.clone().set(Settings.EPOCH, 1L));
        first.granted();
        assertThat(standby.events.poll(1, SECONDS)).isNull();
        Files.createFile(files.resolve("promoted"));
        first.revoked();
        standby.granted();
    }

    @Test
    void aLeaderWhoseKeyIsDeletedGetsANewTermThatItsOldStoresCannotUse() throws Exception {
        JobManager leader = cluster.start(configuration);
        UUID session = leader.granted();
        CheckpointIDCounter old = leader.services.backend.counter(new JobID());
        store.call("kv/deleterange", Json.range(store.keys.leader()));
        leader.revoked();
        assertThat(leader.granted()).isNotEqualTo(session);
        assertThatThrownBy(old::getAndIncrement).hasMessageContaining("only the leader may write");
        assertThat(leader.services.backend.counter(new JobID()).getAndIncrement()).isEqualTo(1);
    }

    @Test
    void aLeaderThatIsCutOffStepsDownAndReturns() throws Exception {
        try (Proxy proxy = new Proxy(Replica.shared().endpoint)) {
            Configuration behindProxy = through(proxy);
            behindProxy.setString(Settings.LEASE.key(), "4 s");
            JobManager isolated = cluster.start(behindProxy);
            isolated.granted();
            JobManager standby = cluster.start(configuration);
            proxy.rule = route -> Fault.STAY_SILENT;
            standby.granted();
            assertThat(isolated.services.backend.election.term().isActive()).isFalse();
            isolated.revoked();
            proxy.rule = route -> Fault.NONE;
            standby.close();
            isolated.granted();
            isolated.close();
        }
    }

    @Test
    void aLeaderThatItsNodeFencesWaitsForTheStore() throws Exception {
        try (Proxy proxy = new Proxy(Replica.shared().endpoint)) {
            Configuration behindProxy = through(proxy).set(Settings.EPOCH, 1L);
            behindProxy.setString(Settings.LEASE.key(), "4 s");
            behindProxy.setString(Settings.OUTAGE_TIMEOUT.key(), "1 h");
            JobManager leader = cluster.start(behindProxy);
            leader.granted();
            proxy.rule = route -> Fault.STAY_SILENT;
            assertThat(leader.events.poll(6, SECONDS)).isNull();
            proxy.rule = route -> Fault.NONE;
            assertThat(leader.services.backend.counter(new JobID()).getAndIncrement()).isEqualTo(1);
            leader.close();
        }
    }

    @Test
    void aLeaderIsElectedAndStaysWhileEveryWriteIsSlow() throws Exception {
        try (Proxy proxy = new Proxy(Replica.shared().endpoint)) {
            proxy.rule = route -> {
                // Longer than the initial timeout, and three in a row outlast the first deadline of a term.
                Thread.sleep(route.equals("kv/range") || route.equals("watch") ? 0 : 2400);
                return Fault.NONE;
            };
            JobManager leader = cluster.start(through(proxy));
            leader.lead("http://leader");
            assertThat(leader.events.poll(6, SECONDS)).isNull();
            proxy.rule = route -> Fault.NONE;
            leader.close();
        }
    }

    @Test
    void aCompactedWatchMissesNoLeaderAndReportsNoLoss() throws Exception {
        JobManager leader = cluster.start(configuration);
        UUID session = leader.lead("http://first");
        try (Proxy proxy = new Proxy(Replica.shared().endpoint)) {
            proxy.rule = route -> {
                if (route.equals("watch")) {
                    proxy.rule = any -> Fault.NONE;
                    Term term = leader.services.backend.election.term();
                    term.write(Json.put(store.keys.addresses() + Keys.REST,
                            Json.record().put("session", session.toString()).put("address", "http://moved"), term.lease));
                    term.write(Json.put(store.keys.root() + "later", Json.record(), term.lease));
                    store.call("kv/compaction", Json.object().put("revision", store.read(store.keys.leader()).revision));
                }
                return Fault.NONE;
            };
            // So long that only the end of the stream can cause another read.
            Configuration behindProxy = through(proxy);
            behindProxy.setString(Settings.LEASE.key(), "1 h");
            try (Client client = new Client(behindProxy)) {
                client.isTold("http://first " + session);
                client.isTold("http://moved " + session);
            }
        }
    }

    @Test
    void aSilentWatchIsReplaced() throws Exception {
        JobManager leader = cluster.start(configuration);
        UUID session = leader.lead("http://first");
        try (Proxy proxy = new Proxy(Replica.shared().endpoint)) {
            proxy.once("watch", Fault.STAY_SILENT);
            Configuration behindProxy = through(proxy);
            behindProxy.setString(Settings.LEASE.key(), "4 s");
            try (Client client = new Client(behindProxy)) {
                client.isTold("http://first " + session);
                leader.close();
                client.isTold("null null");
            }
        }
    }

    @Test
    void aSilentReplicaIsNoticedWhateverTheLease() throws Exception {
        JobManager leader = cluster.start(configuration);
        UUID session = leader.lead("http://first");
        try (Proxy proxy = new Proxy(Replica.shared().endpoint)) {
            // The replica freezes when the watch starts, and also leaves the next request without a response.
            proxy.rule = route -> {
                if (!route.equals("watch")) {
                    return Fault.NONE;
                }
                proxy.once("kv/range", Fault.STAY_SILENT);
                return Fault.STAY_SILENT;
            };
            Configuration behindProxy = through(proxy);
            behindProxy.setString(Settings.LEASE.key(), "10 min");
            try (Client client = new Client(behindProxy)) {
                client.isTold("http://first " + session);
                leader.close();
                client.isTold("null null");
            }
        }
    }

    @Test
    void cleanupRemovesEveryKeyUnlessAnotherJobManagerLeads() throws Exception {
        JobManager first = cluster.start(configuration);
        first.lead("http://first");
        JobID ended = new JobID();
        JobID running = new JobID();
        first.services.backend.counter(ended).getAndIncrement();
        first.services.backend.counter(running).getAndIncrement();
        first.services.globalCleanupAsync(ended, Runnable::run).get();
        JobManager standby = cluster.start(configuration);
        assertThatThrownBy(standby.services::cleanupAllData).hasStackTraceContaining("has not been elected");
        standby.close();
        assertThat(store.read(store.keys.root() + "jobs/").entries).containsOnlyKeys(store.keys.counter(running));
        // Flink's order.
        first.election.close();
        first.services.closeWithOptionalClean(true);
        for (String key : List.of(store.keys.root(), store.keys.leader())) {
            assertThat(store.read(key).entries).isEmpty();
        }
    }

    private Configuration through(Proxy proxy) {
        Configuration copy = new Configuration(configuration);
        copy.setString(Settings.ENDPOINTS.key(), proxy.endpoint);
        return copy;
    }

    private static final class Client implements LeaderRetrievalListener, AutoCloseable {
        private final BlockingQueue<String> told = new LinkedBlockingQueue<>();
        private final ClientHighAvailabilityServices services;

        Client(Configuration configuration) throws Exception {
            services = new MetastoreHaServicesFactory().createClientHAServices(configuration);
            services.getClusterRestEndpointLeaderRetriever().start(this);
        }

        void isTold(String expected) throws InterruptedException {
            assertThat(told.poll(60, SECONDS)).isEqualTo(expected);
        }

        @Override
        public void notifyLeaderAddress(String address, UUID session) {
            told.add(address + " " + session);
        }

        @Override
        public void handleError(Exception error) {
            told.add(error.toString());
        }

        @Override
        public void close() throws Exception {
            services.close();
        }
    }
}
