package metastore.flink;

import java.io.IOException;

/** A failed request to the store, and what is known about its effect. */
final class StoreException extends IOException {
    private static final long serialVersionUID = 1;

    enum Outcome {
        /** The store rejected the request, and would do so again. */
        REJECTED,
        /** The request had no effect, because this replica is down or busy. */
        NOT_SENT,
        /** The request had no effect, because the address or a certificate is wrong. */
        MISCONFIGURED,
        /** The request may have been applied, or may still be. */
        UNKNOWN
    }

    final Outcome outcome;

    StoreException(Outcome outcome, String message) {
        super(message);
        this.outcome = outcome;
    }
}
