package metastore.flink;

import java.io.IOException;
import java.util.concurrent.Executor;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.IllegalConfigurationException;
import org.apache.flink.runtime.highavailability.ClientHighAvailabilityServices;
import org.apache.flink.runtime.highavailability.HighAvailabilityServices;
import org.apache.flink.runtime.highavailability.HighAvailabilityServicesFactory;
import org.apache.flink.runtime.leaderretrieval.LeaderRetrievalService;
import org.apache.flink.runtime.util.EnvironmentInformation;

/** The value of {@code high-availability.type}. */
public final class MetastoreHaServicesFactory implements HighAvailabilityServicesFactory {
    private static final Pattern JAR_NAME = Pattern.compile("metastore-flink-ha-([0-9]+\\.[0-9]+)\\.jar$");

    @Override
    public HighAvailabilityServices createHAServices(Configuration configuration, Executor executor) throws IOException {
        String jar = getClass().getProtectionDomain().getCodeSource().getLocation().getPath();
        checkVersion(jar, EnvironmentInformation.getVersion());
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

    /** Reports the JAR of another line of Flink before a missing class does. Its line is in its name. */
    static void checkVersion(String jar, String version) {
        Matcher name = JAR_NAME.matcher(jar);
        if (name.find() && !version.matches(Pattern.quote(name.group(1)) + "([.-].*)?")) {
            throw new IllegalConfigurationException(
                    "this metastore-flink-ha JAR is for Flink %s, not %s; run install.sh on this installation",
                    name.group(1), version);
        }
    }
}
