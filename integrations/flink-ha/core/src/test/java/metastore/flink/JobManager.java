package metastore.flink;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;

import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.leaderelection.LeaderContender;
import org.apache.flink.runtime.leaderelection.LeaderElection;

/** Contends for the REST endpoint through Flink's election service, and records what it is told. */
final class JobManager implements LeaderContender, AutoCloseable {
    final Services services;
    final LeaderElection election;
    final BlockingQueue<Object> events = new LinkedBlockingQueue<>();

    JobManager(Configuration configuration) throws Exception {
        services = (Services) new MetastoreHaServicesFactory().createHAServices(configuration, Runnable::run);
        election = services.getClusterRestEndpointLeaderElection();
        election.startLeaderElection(this);
    }

    UUID granted() throws InterruptedException {
        Object event = events.poll(60, SECONDS);
        assertThat(event).isInstanceOf(UUID.class);
        return (UUID) event;
    }

    void revoked() throws InterruptedException {
        assertThat(events.poll(60, SECONDS)).isEqualTo("revoked");
    }

    /** Waits for the leadership, and publishes an address. */
    UUID lead(String address) throws Exception {
        UUID session = granted();
        election.confirmLeadershipAsync(session, address).get(60, SECONDS);
        return session;
    }

    @Override
    public void grantLeadership(UUID session) {
        events.add(session);
    }

    @Override
    public void revokeLeadership() {
        events.add("revoked");
    }

    @Override
    public void handleError(Exception error) {
        events.add(error);
    }

    @Override
    public void close() throws Exception {
        election.close();
        services.close();
    }
}
