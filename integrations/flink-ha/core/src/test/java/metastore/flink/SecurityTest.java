package metastore.flink;

import static java.nio.file.StandardCopyOption.REPLACE_EXISTING;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.PublicKey;
import java.util.List;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.configuration.IllegalConfigurationException;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

class SecurityTest {
    private static Replica replica;
    @RegisterExtension final Leader cluster = new Leader();

    @BeforeAll
    static void start() throws Exception {
        replica = new Replica("--secure");
        for (String id : List.of("prices", "orders", "rotated")) {
            replica.metactl("cluster cert issue " + id + " --role flink --dir cluster/secure", "");
        }
        replica.metactl("cluster init --hosts 127.0.0.1 --dir foreign", "");
    }

    @AfterAll
    static void stop() {
        replica.close();
    }

    @Test
    void aCertificateReachesOnlyItsOwnCluster() throws Exception {
        Backend backend = cluster.elect(configuration("prices", "prices")).backend;
        assertThat(backend.counter(new JobID()).getAndIncrement()).isEqualTo(1);
        for (String key : List.of("/flink-ha/orders/", "/flink-leader/orders", "/flink-leader/", "/job/", "/token/")) {
            assertThatThrownBy(() -> backend.store.read(key)).hasMessageContaining("permission denied");
            assertThatThrownBy(() -> backend.election.term().write(Json.delete(key))).hasMessageContaining("permission denied");
        }
        failsWith(configuration("orders", "prices"), "permission denied", "cert issue orders --role flink");
    }

    @Test
    void aWrongAddressOrCertificateGivesOneError() throws Exception {
        String foreign = replica.directory + "/foreign/users/admin/";
        failsWith(with(Settings.CA_FILE.key(), foreign + "ca.crt"), "is not from a CA in", "tls.ca-file");
        failsWith(with(Settings.CERT_FILE.key(), foreign + "tls.crt", Settings.KEY_FILE.key(), foreign + "tls.key"),
                "does not trust the CA of", "tls.cert-file");
        failsWith(with(Settings.KEY_FILE.key(), foreign + "tls.key"), "tls.key-file: the key does not belong");
        failsWith(with(Settings.KEY_FILE.key(), foreign + "tls.crt"), "tls.key-file: the file has no unencrypted PEM");
        failsWith(with(Settings.CA_FILE.key(), foreign + "missing"), "tls.ca-file: ", "missing does not exist");
        failsWith(with(Settings.CERT_FILE.key(), "", Settings.KEY_FILE.key(), ""), "needs its own credential");
        failsWith(with(Settings.CERT_FILE.key(), "", Settings.KEY_FILE.key(), "", Settings.CA_FILE.key(), ""), "TLS");
        failsWith(with(Settings.ENDPOINTS.key(), Replica.shared().endpoint), "TLS");
        replica.metactl("cluster cert issue expired --role flink --valid-for 1s --dir cluster/secure", "");
        Thread.sleep(2000);
        failsWith(configuration("expired", "expired"), "rejected");
        int closed;
        try (ServerSocket socket = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
            closed = socket.getLocalPort();
        }
        failsWith(with(Settings.ENDPOINTS.key(), "127.0.0.1:" + closed), ":" + closed + ": connection refused");
    }

    @Test
    void theLastAddressIsVerifiedAgainstTheName() throws Exception {
        // The replica's certificate is valid for localhost and for 127.0.0.1.
        Settings settings = new Settings(configuration("prices", "prices"));
        HttpRequest request = HttpRequest.newBuilder(settings.endpoints.get(0).resolve("/health")).build();
        Connections connections = new Connections(settings);
        assertThat(connections.client("localhost").send(request, BodyHandlers.discarding()).sslSession()).isPresent();
        assertThatThrownBy(() -> connections.client("other.test").send(request, BodyHandlers.discarding()))
                .hasStackTraceContaining("No subject alternative DNS name matching other.test");
    }

    @Test
    void replacedFilesAreUsedOnceTheyMatch() throws Exception {
        Store store = Store.connect(new Settings(configuration("rotated", "rotated")));
        Files.copy(file("orders", "tls.crt"), file("rotated", "tls.crt"), REPLACE_EXISTING);
        // The reload interval has to pass.
        Thread.sleep(1100);
        assertThat(store.get("/flink-leader/rotated")).isEmpty();
        Files.copy(file("orders", "tls.key"), file("rotated", "tls.key"), REPLACE_EXISTING);
        Thread.sleep(1100);
        assertThat(store.get("/flink-leader/orders")).isEmpty();
    }

    @Test
    void keysAreReadInEveryUsualForm() throws Exception {
        for (String kind : List.of("rsa:2048", "ec -pkeyopt ec_paramgen_curve:P-256", "ec -pkeyopt ec_paramgen_curve:P-521")) {
            replica.run(List.of(("openssl req -x509 -nodes -subj /CN=a -out a.crt -keyout a.key -newkey " + kind).split(" ")));
            String pkcs8 = Files.readString(replica.directory.resolve("a.key"));
            String traditional = replica.run(List.of("openssl", "pkey", "-traditional", "-in", "a.key"));
            String certificate = Files.readString(replica.directory.resolve("a.crt"));
            PublicKey owner = Pem.certificates(certificate).get(0).getPublicKey();
            for (String text : List.of(pkcs8, traditional, "Bag Attributes\r\n" + certificate + pkcs8.replace("\n", " \r\n"))) {
                assertThat(Pem.privateKey(text, owner).getAlgorithm()).isEqualTo(owner.getAlgorithm());
            }
        }
    }

    @Test
    void aStoreUserLogsInAgainWhenItsTokenIsInvalid() throws Exception {
        try (Replica plain = new Replica()) {
            Files.writeString(plain.directory.resolve("password"), "\uFEFFs3cret\r\n");
            plain.metactl("user add root", "r");
            plain.metactl("user add flink", "s3cret");
            for (String command : List.of("user grant-role root root", "role add flink", "user grant-role flink flink",
                    "role grant-permission flink readwrite /flink-leader/a",
                    "role grant-permission flink readwrite /flink-ha/a/ --prefix", "auth enable")) {
                plain.metactl(command, "");
            }
            Configuration configuration = plain.configuration();
            configuration.set(HighAvailabilityOptions.HA_CLUSTER_ID, "/a");
            failsWith(configuration, "needs its own credential");
            configuration.set(Settings.PASSWORD_FILE, plain.directory + "/password");
            configuration.set(Settings.USER, "root");
            failsWith(configuration, "authentication failed");
            configuration.set(Settings.USER, "flink");
            JobManager leader = cluster.start(configuration);
            leader.lead("http://leader");
            Files.writeString(plain.directory.resolve("password"), "changed");
            plain.metactl("--user root:r user passwd flink", "changed");
            assertThat(leader.services.backend.counter(new JobID()).getAndIncrement()).isEqualTo(1);
            leader.close();
        }
    }

    private static void failsWith(Configuration configuration, String... parts) {
        assertThatThrownBy(() -> new MetastoreHaServicesFactory().createHAServices(configuration, Runnable::run))
                .isInstanceOf(IllegalConfigurationException.class).hasNoCause().hasMessageContainingAll(parts)
                .satisfies(error -> System.out.println(error.getMessage()));
    }

    private static Configuration with(String... settings) {
        Configuration configuration = configuration("prices", "prices");
        configuration.setString(Settings.LEASE.key(), "4 s");
        for (int i = 0; i < settings.length; i += 2) {
            configuration.setString(settings[i], settings[i + 1]);
        }
        return configuration;
    }

    private static Configuration configuration(String id, String holder) {
        Configuration configuration = replica.configuration();
        configuration.set(HighAvailabilityOptions.HA_CLUSTER_ID, id);
        configuration.set(Settings.CA_FILE, file(holder, "ca.crt").toString());
        configuration.set(Settings.CERT_FILE, file(holder, "tls.crt").toString());
        configuration.set(Settings.KEY_FILE, file(holder, "tls.key").toString());
        return configuration;
    }

    private static Path file(String holder, String name) {
        return replica.directory.resolve("cluster/secure/users/" + holder + "/" + name);
    }
}
