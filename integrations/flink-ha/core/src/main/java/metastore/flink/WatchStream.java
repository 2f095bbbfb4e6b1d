package metastore.flink;

import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.time.Duration;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Flow;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import javax.annotation.Nullable;

/** The lines of a watch's response. It buffers one line, and closing it closes the connection. */
final class WatchStream implements Flow.Subscriber<String>, AutoCloseable {
    final URI endpoint;
    private final BlockingQueue<String> lines = new LinkedBlockingQueue<>();
    private final CompletableFuture<Flow.Subscription> subscription = new CompletableFuture<>();

    WatchStream(URI endpoint, HttpClient client, HttpRequest request) {
        this.endpoint = endpoint;
        client.sendAsync(request, BodyHandlers.fromLineSubscriber(this)).whenComplete((response, error) -> onComplete());
    }

    /** Returns the next line, an empty one at the end of the stream, or null after the timeout. */
    @Nullable
    String next(Duration timeout) throws InterruptedException {
        String line = lines.poll(timeout.toNanos(), TimeUnit.NANOSECONDS);
        if (line != null) {
            subscription.thenAccept(it -> it.request(1));
        }
        return line;
    }

    @Override
    public void onSubscribe(Flow.Subscription granted) {
        subscription.complete(granted);
        granted.request(1);
    }

    @Override
    public void onNext(String line) {
        lines.add(line);
    }

    @Override
    public void onError(Throwable error) {
        onComplete();
    }

    @Override
    public void onComplete() {
        lines.add("");
    }

    @Override
    public void close() {
        subscription.thenAccept(Flow.Subscription::cancel);
    }
}
