package metastore.flink;

import java.io.IOException;
import java.util.concurrent.Executor;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.highavailability.HighAvailabilityServices;
import org.apache.flink.runtime.leaderretrieval.LeaderRetrievalService;

/** The part of Flink's {@code HighAvailabilityServices} that is the same in every version. */
final class Services extends Adapter {
    private final Addresses addresses;

    private Services(Configuration configuration, Executor executor) throws IOException {
        super(new Backend(configuration), configuration, executor);
        addresses = new Addresses(backend.store);
        SqlScript.prepare(backend, configuration);
    }

    /** Its return type keeps the factory from loading the adapter before it has checked Flink's version. */
    static HighAvailabilityServices create(Configuration configuration, Executor executor) throws IOException {
        return new Services(configuration, executor);
    }

    @Override
    protected LeaderRetrievalService createLeaderRetrievalService(String component) {
        return addresses.retriever(component);
    }

    @Override
    protected void internalClose() {
        addresses.close();
        backend.election.close();
    }

    /** If another JobManager leads by now, this fails, and Flink keeps the files too. */
    @Override
    protected void internalCleanup() throws IOException {
        // A deployment has yet to read its newest state. A dispatcher deletes the keys after that.
        if (!backend.isDeployment()) {
            backend.election.term().write(Json.delete(backend.keys.root()));
        }
    }

    @Override
    protected void internalCleanupJobData(JobID job) throws IOException {
        backend.election.term().write(Json.delete(backend.keys.job(job)));
    }

    @Override
    protected String getLeaderPathForResourceManager() {
        return "resource-manager";
    }

    @Override
    protected String getLeaderPathForDispatcher() {
        return "dispatcher";
    }

    @Override
    protected String getLeaderPathForJobManager(JobID job) {
        return "job-" + job;
    }

    @Override
    protected String getLeaderPathForRestServer() {
        return Keys.REST;
    }
}
