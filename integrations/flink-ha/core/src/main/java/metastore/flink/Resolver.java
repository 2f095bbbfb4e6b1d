package metastore.flink;

import static java.util.concurrent.TimeUnit.NANOSECONDS;

import java.net.InetAddress;
import java.net.URI;
import java.net.UnknownHostException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeoutException;
import java.util.regex.Pattern;
import javax.annotation.Nullable;
import metastore.flink.StoreException.Outcome;
import org.apache.flink.util.concurrent.ExecutorThreadFactory;

/**
 * Resolves the endpoints' names in the background, and remembers the last address of each.
 *
 * <p>Java's HTTP client resolves the name for every request, even on an open connection, and the JVM caches an address for
 * only 30 s. So a request uses the name only if a lookup has just filled that cache, and otherwise the last address.
 */
final class Resolver {
    /** How long a lookup may delay requests that have a last address. */
    private static final Duration FAST_LOOKUP = Duration.ofMillis(100);
    private static final Pattern IP_ADDRESS = Pattern.compile("[0-9.]+|\\[.*");
    private static final Executor THREADS = Executors.newCachedThreadPool(new ExecutorThreadFactory("metastore-dns"));

    /** The system's resolver, or a test's. */
    interface Dns {
        InetAddress lookUp(String name) throws UnknownHostException;
    }

    private final Dns dns;
    private final Map<String, Host> hosts = new HashMap<>();
    private final CompletableFuture<Void> firstAddress = new CompletableFuture<>();

    Resolver(List<URI> endpoints, Dns dns) {
        this.dns = dns;
        endpoints.forEach(endpoint -> hosts.computeIfAbsent(endpoint.getHost(), Host::new));
    }

    /** Waits until one name has resolved, or all have failed. Only the system's resolver limits that time. */
    void awaitFirstAddress() {
        CompletableFuture<?>[] lookups = hosts.values().stream().map(Host::refresh).toArray(CompletableFuture<?>[]::new);
        CompletableFuture.anyOf(firstAddress, CompletableFuture.allOf(lookups)).join();
    }

    /** Returns the address to use in place of the endpoint's name, or nothing if DNS works. */
    Optional<InetAddress> fallback(URI endpoint, Duration timeout) throws StoreException, InterruptedException {
        Host host = hosts.get(endpoint.getHost());
        if (IP_ADDRESS.matcher(host.name).matches()) {
            return Optional.empty();
        }
        // A failover needs recent addresses of the other replicas.
        hosts.values().stream().filter(other -> other != host).forEach(Host::refresh);
        CompletableFuture<Boolean> lookup = host.refresh();
        long wait = host.address == null ? timeout.toNanos() : host.startedAt + FAST_LOOKUP.toNanos() - System.nanoTime();
        String reason = "the host name does not resolve";
        try {
            if (lookup.get(Math.min(wait, timeout.toNanos()), NANOSECONDS)) {
                return Optional.empty();
            }
        } catch (TimeoutException | ExecutionException e) {
            reason = "timed out resolving the host name";
        }
        if (host.address == null) {
            throw new StoreException(Outcome.NOT_SENT, endpoint + ": " + reason);
        }
        return Optional.of(host.address);
    }

    private final class Host {
        final String name;
        @Nullable volatile InetAddress address;
        /** When the latest lookup started. */
        volatile long startedAt;
        private CompletableFuture<Boolean> lookup = CompletableFuture.completedFuture(false);

        Host(String name) {
            this.name = name;
        }

        /** Starts a lookup unless one is in flight. Its result says whether the name has resolved. */
        synchronized CompletableFuture<Boolean> refresh() {
            if (lookup.isDone()) {
                startedAt = System.nanoTime();
                lookup = CompletableFuture.supplyAsync(this::resolve, THREADS);
            }
            return lookup;
        }

        private boolean resolve() {
            try {
                address = dns.lookUp(name);
                firstAddress.complete(null);
                return true;
            } catch (UnknownHostException e) {
                return false;
            }
        }
    }
}
