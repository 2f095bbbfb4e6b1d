package metastore.flink;

import java.time.Duration;

/**
 * How long one replica has to respond. It starts short, so that several replicas can be tried before the lease expires, and
 * grows while requests are slow or time out. It is reset after a lease period without such a request.
 */
final class RequestTimeout {
    private final Settings settings;
    private long grownNanos;
    private long lastSlowAt;

    RequestTimeout(Settings settings) {
        this.settings = settings;
    }

    synchronized Duration get() {
        boolean hasGrown = grownNanos > 0 && System.nanoTime() - lastSlowAt < settings.lease.toNanos();
        return hasGrown ? Duration.ofNanos(grownNanos) : settings.requestTimeout();
    }

    /** Records how long a request took, whether or not it got a response. */
    synchronized void record(long nanos) {
        // Renewals that each take half of the lease cannot keep it.
        long wanted = Math.min(nanos + nanos / 2, settings.lease.toNanos() / 2);
        if (wanted > settings.requestTimeout().toNanos()) {
            grownNanos = Math.max(wanted, get().toNanos());
            lastSlowAt = System.nanoTime();
        }
    }
}
