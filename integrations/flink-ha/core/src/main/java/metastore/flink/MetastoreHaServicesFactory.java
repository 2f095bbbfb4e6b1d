package metastore.flink;

import java.io.IOException;
import java.util.concurrent.Executor;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.IllegalConfigurationException;
import org.apache.flink.runtime.highavailability.ClientHighAvailabilityServices;
import org.apache.flink.runtime.highavailability.HighAvailabilityServices;
import org.apache.flink.runtime.highavailability.HighAvailabilityServicesFactory;
import org.apache.flink.runtime.leaderretrieval.LeaderRetrievalService;
import org.apache.flink.runtime.util.EnvironmentInformation;

/** The value of {@code high-availability.type}. */
public final class MetastoreHaServicesFactory implements HighAvailabilityServicesFactory {
    @Override
    public HighAvailabilityServices createHAServices(Configuration configuration, Executor executor) throws IOException {
        checkVersion(EnvironmentInformation.getVersion());
        return Services.create(configuration, executor);
    }

    /** A client needs only the leader's address, and no shared storage. */
    @Override
    public ClientHighAvailabilityServices createClientHAServices(Configuration configuration) throws IOException {
        Addresses addresses = new Addresses(Store.connect(new Settings(configuration)));
        return new ClientHighAvailabilityServices() {
            @Override
            public LeaderRetrievalService getClusterRestEndpointLeaderRetriever() {
                return addresses.retriever(Keys.REST);
            }

            @Override
            public void close() {
                addresses.close();
            }
        };
    }

    /** Reports the wrong JAR before a missing class does. The compiler inlines the constant, so no adapter is loaded. */
    static void checkVersion(String version) {
        if (!version.matches("\\Q" + Adapter.FLINK + "\\E([.-].*)?")) {
            throw new IllegalConfigurationException(
                    "this metastore-flink-ha JAR is for Flink %s, not %s; run install.sh on this installation",
                    Adapter.FLINK, version);
        }
    }
}
