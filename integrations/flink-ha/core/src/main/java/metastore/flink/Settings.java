package metastore.flink;

import java.net.URI;
import java.net.URISyntaxException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import javax.annotation.Nullable;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.configuration.ConfigOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.configuration.IllegalConfigurationException;

/** The validated {@code high-availability.metastore.*} keys. docs/operate/flink-ha.md describes them. */
final class Settings {
    private static final String PREFIX = "high-availability.metastore.";

    static final ConfigOption<List<String>> ENDPOINTS =
            ConfigOptions.key(PREFIX + "endpoints").stringType().asList().defaultValues();
    static final ConfigOption<Duration> LEASE =
            ConfigOptions.key(PREFIX + "lease").durationType().defaultValue(Duration.ofSeconds(8));
    static final ConfigOption<String> CA_FILE = text("tls.ca-file");
    static final ConfigOption<String> CERT_FILE = text("tls.cert-file");
    static final ConfigOption<String> KEY_FILE = text("tls.key-file");
    static final ConfigOption<String> USER = text("user");
    static final ConfigOption<String> PASSWORD_FILE = text("password-file");
    // A node sets these four for the processes of an application.
    static final ConfigOption<String> TOKEN_FILE = text("token-file");
    static final ConfigOption<Long> EPOCH = ConfigOptions.key(PREFIX + "epoch").longType().defaultValue(0L);
    static final ConfigOption<Duration> OUTAGE_TIMEOUT =
            ConfigOptions.key(PREFIX + "outage-timeout").durationType().defaultValue(Duration.ZERO);
    static final ConfigOption<Boolean> RETAIN_RESULTS =
            ConfigOptions.key(PREFIX + "retain-results").booleanType().defaultValue(false);
    // And these for the JobManager of a deployment: see DeploymentState.
    static final ConfigOption<String> STATE_INDEX = text("deployment.state-index");
    static final ConfigOption<Boolean> STATEFUL =
            ConfigOptions.key(PREFIX + "deployment.stateful").booleanType().defaultValue(false);
    static final ConfigOption<String> INTERRUPTED_STOP_DIR = text("deployment.interrupted-stop-dir");
    static final ConfigOption<Boolean> HELD = ConfigOptions.key(PREFIX + "deployment.held").booleanType().defaultValue(false);
    static final ConfigOption<Map<String, String>> PARALLELISM =
            ConfigOptions.key(PREFIX + "deployment.parallelism").mapType().defaultValue(Map.of());
    // And these for the JobManager of a SQL script: see SqlScript.
    static final ConfigOption<String> SCRIPT_STATUS_FILE = text("script.status-file");
    static final ConfigOption<String> SCRIPT_FAILURE_FILE = text("script.failure-file");
    // And these for the JobManager of any other program: see Program.
    static final ConfigOption<String> MAIN_CLASS = text("main.class");
    static final ConfigOption<String> MAIN_REPORT_FILE = text("main.report-file");
    // And these for a standby JobManager: see Standby.
    static final ConfigOption<String> STANDBY_PROMOTION_FILE = text("standby.promotion-file");
    static final ConfigOption<String> STANDBY_READY_FILE = text("standby.ready-file");
    // And these for every JobManager: see GraphReport.
    static final ConfigOption<String> GRAPH_REPORT_FILE = text("graph.report-file");
    static final ConfigOption<String> STATE_DIR = text("graph.state-dir");
    static final ConfigOption<String> PRIVATE_DIRS = text("graph.private-dirs");
    static final ConfigOption<String> SHARED_DIRS = text("graph.shared-dirs");
    static final ConfigOption<String> CHECK_STATE = text("graph.state");
    static final ConfigOption<Boolean> CHECK_FINAL =
            ConfigOptions.key(PREFIX + "graph.state-is-final").booleanType().defaultValue(false);
    static final ConfigOption<String> CHECK_WRITER_DIR = text("graph.writer-dir");

    private static final int DEFAULT_PORT = 2379;
    private static final Duration MIN_LEASE = Duration.ofSeconds(2);
    private static final Duration MAX_LEASE = Duration.ofHours(1);

    final Keys keys;
    final List<URI> endpoints = new ArrayList<>();
    final Duration lease;
    @Nullable final Path caFile;
    @Nullable final Path certFile;
    @Nullable final Path keyFile;
    final String user;
    @Nullable final Path passwordFile;
    @Nullable final Path tokenFile;
    /** If it is not 0, every JobManager with a lower epoch is known to be dead. */
    final long epoch;
    /** How much longer than its lease a leader waits for the store. Only a JobManager that its node fences may. */
    private final Duration outageTimeout;

    Settings(Configuration configuration) {
        keys = new Keys(configuration.get(HighAvailabilityOptions.HA_CLUSTER_ID));
        lease = configuration.get(LEASE);
        if (lease.compareTo(MIN_LEASE) < 0 || lease.compareTo(MAX_LEASE) > 0 || lease.getNano() != 0) {
            throw invalid(LEASE, "expected whole seconds between 2 s and 1 h, found " + lease.toMillis() + " ms");
        }
        caFile = path(configuration, CA_FILE);
        certFile = path(configuration, CERT_FILE);
        keyFile = path(configuration, KEY_FILE);
        user = configuration.get(USER).trim();
        passwordFile = path(configuration, PASSWORD_FILE);
        tokenFile = path(configuration, TOKEN_FILE);
        epoch = configuration.get(EPOCH);
        outageTimeout = Duration.ofSeconds(epoch > 0 ? configuration.get(OUTAGE_TIMEOUT).toSeconds() : 0);
        if ((certFile == null) != (keyFile == null)) {
            throw invalid(CERT_FILE, "set it together with " + KEY_FILE.key());
        }
        if (user.isEmpty() != (passwordFile == null)) {
            throw invalid(USER, "set it together with " + PASSWORD_FILE.key());
        }
        // Flink splits a list at semicolons, and metactl prints commas.
        for (String text : String.join(",", configuration.get(ENDPOINTS)).split("[,\\s]+")) {
            if (!text.isEmpty()) {
                endpoints.add(endpoint(text, caFile != null || certFile != null));
            }
        }
        if (endpoints.isEmpty()) {
            throw invalid(ENDPOINTS, "set it to the client addresses of the replicas, such as r1:2379,r2:2379,r3:2379");
        }
    }

    /** The TTL of the leader's lease in the store. */
    Duration ttl() {
        return lease.plus(outageTimeout);
    }

    /** The interval between renewals of the lease. A leader also steps down this long before the lease can expire. */
    Duration renewal() {
        return lease.dividedBy(8);
    }

    /** The initial {@link RequestTimeout}, and the timeout of a connection attempt. */
    Duration requestTimeout() {
        return lease.dividedBy(4);
    }

    /** How long a request is retried. It outlasts the lease, so that Flink sees a lost leadership before the failure. */
    Duration retryTimeout() {
        return startupTimeout().plus(outageTimeout);
    }

    /** How long a starting process tries to reach the store. */
    Duration startupTimeout() {
        return lease.multipliedBy(2);
    }

    static IllegalConfigurationException invalid(ConfigOption<?> option, String reason) {
        return new IllegalConfigurationException(option.key() + ": " + reason);
    }

    private static URI endpoint(String text, boolean usesTls) {
        String expected = "expected HOST:PORT or http[s]://HOST:PORT, found ";
        if (text.contains("@")) {
            throw invalid(ENDPOINTS, expected + "an address with a user name");
        }
        try {
            URI uri = new URI(text.contains("://") ? text : (usesTls ? "https://" : "http://") + text);
            boolean isValid = uri.getHost() != null && uri.getScheme().matches("https?") && uri.getPort() <= 0xffff;
            if (!isValid || !uri.getPath().matches("/?") || uri.getQuery() != null) {
                throw invalid(ENDPOINTS, expected + text);
            }
            if (usesTls && uri.getScheme().equals("http")) {
                throw invalid(ENDPOINTS, text + " would not use the configured TLS files; write it with https://");
            }
            return new URI(uri.getScheme(), null, uri.getHost(), uri.getPort() < 0 ? DEFAULT_PORT : uri.getPort(),
                    null, null, null);
        } catch (URISyntaxException e) {
            throw invalid(ENDPOINTS, expected + text);
        }
    }

    @Nullable
    private static Path path(Configuration configuration, ConfigOption<String> option) {
        String text = configuration.get(option).trim();
        return text.isEmpty() ? null : Path.of(text);
    }

    private static ConfigOption<String> text(String name) {
        return ConfigOptions.key(PREFIX + name).stringType().defaultValue("");
    }
}
