package metastore.flink;

import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Optional;
import org.apache.flink.configuration.Configuration;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Keeps the standby JobManager of an application out of the election until its node promotes it. A vacant leader key would
 * not do: only the node knows that the previous JobManager is dead, and that this one's settings are current.
 */
final class Standby {
    private static final Logger LOG = LoggerFactory.getLogger(Standby.class);
    private static final long POLL_MILLIS = 40;

    private final Path promotion;
    private final NodeFile ready;

    private Standby(Path promotion, NodeFile ready) {
        this.promotion = promotion;
        this.ready = ready;
    }

    /** Returns nothing unless this process was started as a standby. */
    static Optional<Standby> of(Configuration configuration) {
        String path = configuration.get(Settings.STANDBY_PROMOTION_FILE);
        NodeFile ready = new NodeFile(configuration.get(Settings.STANDBY_READY_FILE));
        return path.isEmpty() ? Optional.empty() : Optional.of(new Standby(Path.of(path), ready));
    }

    void awaitPromotion() throws InterruptedException {
        Classes.loadForLeader(this::isPromoted);
        LOG.info("Waiting as a standby.");
        try {
            ready.write("");
        } catch (UncheckedIOException e) {
            LOG.warn("Failed to report that the standby is ready: {}", e.toString());
        }
        while (!isPromoted()) {
            Thread.sleep(POLL_MILLIS);
        }
        LOG.info("The previous JobManager has ended; taking over.");
    }

    private boolean isPromoted() {
        return Files.exists(promotion);
    }
}
