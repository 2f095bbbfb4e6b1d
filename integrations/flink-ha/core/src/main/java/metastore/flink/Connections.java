package metastore.flink;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.net.http.HttpClient;
import java.nio.file.AccessDeniedException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import javax.annotation.Nullable;
import javax.net.ssl.KeyManager;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.configuration.IllegalConfigurationException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Provides the HTTP clients, and replaces them when the TLS files change. */
final class Connections {
    private static final Logger LOG = LoggerFactory.getLogger(Connections.class);
    private static final Duration RELOAD_INTERVAL = Duration.ofSeconds(1);
    private static final int MAX_FILE_BYTES = 1 << 20;
    private static final char[] NO_PASSWORD = {};

    private final Settings settings;
    private List<String> loaded;
    private HttpClient client;
    private final Map<String, HttpClient> clientsByName = new HashMap<>();
    private long checkedAt = System.nanoTime();
    private String reloadError = "";

    Connections(Settings settings) {
        this.settings = settings;
        loaded = readAll();
        client = build(loaded);
    }

    synchronized HttpClient client() {
        if (System.nanoTime() - checkedAt > RELOAD_INTERVAL.toNanos()) {
            checkedAt = System.nanoTime();
            reload();
        }
        return client;
    }

    /** A client for requests to an address of {@code name}. It verifies the certificate against that name. */
    synchronized HttpClient client(String name) {
        SSLContext tls = client().sslContext();
        return clientsByName.computeIfAbsent(name, key -> newClient(NamedTls.of(tls, name)));
    }

    /** Returns the text of a small file without a byte order mark, or an empty string if none is configured. */
    static String read(ConfigOption<String> option, @Nullable Path file) {
        if (file == null) {
            return "";
        }
        try (InputStream in = Files.newInputStream(file)) {
            byte[] bytes = in.readNBytes(MAX_FILE_BYTES + 1);
            if (bytes.length > MAX_FILE_BYTES) {
                throw Settings.invalid(option, file + " is larger than 1 MiB");
            }
            return new String(bytes, UTF_8).replaceFirst("^\uFEFF", "");
        } catch (NoSuchFileException e) {
            throw Settings.invalid(option, file + " does not exist");
        } catch (AccessDeniedException e) {
            throw Settings.invalid(option, "the user " + System.getProperty("user.name") + " may not read " + file);
        } catch (IOException e) {
            throw Settings.invalid(option, "failed to read " + file + ": " + e.getMessage());
        }
    }

    /** A certificate and its key are replaced one after the other, so invalid files leave the old ones in use. */
    private void reload() {
        try {
            List<String> files = readAll();
            if (!files.equals(loaded)) {
                client = build(files);
                clientsByName.clear();
                loaded = files;
                LOG.info("Reloaded the TLS files for the store.");
            }
            reloadError = "";
        } catch (IllegalConfigurationException e) {
            if (!e.getMessage().equals(reloadError)) {
                reloadError = e.getMessage();
                LOG.warn("Failed to reload the TLS files for the store; keeping the previous ones: {}", reloadError);
            }
        }
    }

    private List<String> readAll() {
        return List.of(read(Settings.CA_FILE, settings.caFile), read(Settings.CERT_FILE, settings.certFile),
                read(Settings.KEY_FILE, settings.keyFile));
    }

    private HttpClient build(List<String> files) {
        ConfigOption<String> option = Settings.CA_FILE;
        try {
            TrustManager[] trust = settings.caFile == null ? null : trust(Pem.certificates(files.get(0)));
            KeyManager[] identity = null;
            if (settings.certFile != null) {
                option = Settings.CERT_FILE;
                List<Certificate> chain = Pem.certificates(files.get(1));
                option = Settings.KEY_FILE;
                identity = identity(chain, files.get(2));
            }
            SSLContext tls = SSLContext.getInstance("TLS");
            tls.init(identity, trust, null);
            return newClient(tls);
        } catch (GeneralSecurityException | IOException e) {
            throw Settings.invalid(option, e.getMessage());
        }
    }

    private HttpClient newClient(SSLContext tls) {
        // With HTTP/2, a connection that a partition has silenced would be reused for later requests.
        return HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).proxy(HttpClient.Builder.NO_PROXY)
                .connectTimeout(settings.requestTimeout()).sslContext(tls).build();
    }

    private static TrustManager[] trust(List<Certificate> authorities) throws GeneralSecurityException, IOException {
        KeyStore store = emptyStore();
        for (Certificate authority : authorities) {
            store.setCertificateEntry("ca-" + store.size(), authority);
        }
        TrustManagerFactory factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        factory.init(store);
        return factory.getTrustManagers();
    }

    private static KeyManager[] identity(List<Certificate> chain, String key) throws GeneralSecurityException, IOException {
        KeyStore store = emptyStore();
        store.setKeyEntry("client", Pem.privateKey(key, chain.get(0).getPublicKey()), NO_PASSWORD,
                chain.toArray(new Certificate[0]));
        KeyManagerFactory factory = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        factory.init(store, NO_PASSWORD);
        return factory.getKeyManagers();
    }

    /** The store stays in memory. PKCS #12 would spend CPU time on encrypting the key. */
    private static KeyStore emptyStore() throws GeneralSecurityException, IOException {
        KeyStore store = KeyStore.getInstance("JKS");
        store.load(null, null);
        return store;
    }
}
