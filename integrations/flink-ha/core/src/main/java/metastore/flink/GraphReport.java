package metastore.flink;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.CoreOptions;
import org.apache.flink.configuration.JobManagerOptions;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.Path;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ObjectNode;
import org.apache.flink.util.function.RunnableWithException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Tells the node of an application how many slots its job needs, and the result of the {@link StateCheck} of a held job.
 *
 * <p>It also keeps the slots and the operators' names beside the job's plan. A JobManager that recovers the job reads the
 * slots there, and the deployment's next job reads the names. An error in this class never fails a job.
 */
final class GraphReport {
    private static final Logger LOG = LoggerFactory.getLogger(GraphReport.class);
    private static final String SUMMARY = "graph.json";
    private static final String ASYNC_STATE = "has_async_state";
    private static final int MAX_SUMMARY_BYTES = 4 << 20;
    private static final int MAX_NAME_CHARS = 80;

    private final Configuration cluster;
    private final Path summary;
    private final NodeFile file;
    /** Flink submits a job in its dispatcher's main thread, so the storage is used by other threads, in order. */
    private CompletableFuture<Void> work = CompletableFuture.completedFuture(null);
    private volatile boolean isPartial;

    GraphReport(Configuration cluster, Path directory) {
        this.cluster = cluster;
        summary = new Path(directory, SUMMARY);
        file = new NodeFile(cluster.get(Settings.GRAPH_REPORT_FILE));
        enqueue(() -> {
            JsonNode kept = read(summary);
            file.write(Json.object().put("slots", kept.path("slots").asInt())
                    .put(ASYNC_STATE, kept.path(ASYNC_STATE).asBoolean()).toString());
        });
    }

    /** Reports on a job that is being submitted. Returns why it must not start, unless it is held and the node decides that. */
    Optional<String> submitted(Supplier<Graph> plan, boolean isHeld) {
        try {
            if (file.isWanted()) {
                Graph graph = plan.get();
                enqueue(() -> report(graph, isHeld));
                if (!isHeld && graph.isStreaming && graph.checkpointing != null) {
                    return StorageCheck.loss(graph.checkpointing, cluster);
                }
            }
        } catch (RuntimeException | LinkageError e) {
            LOG.warn("Failed to read the job's graph.", e);
            unplanned("failed to read the job's graph: " + e);
        }
        return Optional.empty();
    }

    /** False on a session cluster. */
    boolean isWanted() {
        return file.isWanted();
    }

    /** Notes that a script has further work after the job that it submits next. */
    void expectMore() {
        isPartial = true;
    }

    /** Reports why there is no graph. */
    void unplanned(String reason) {
        enqueue(() -> file.write(Json.object().put("unplanned", reason).toString()));
    }

    /** Completes when the node can read all that was reported so far. */
    synchronized CompletableFuture<Void> written() {
        return work;
    }

    /** Deletes what it keeps on the storage. */
    void delete() {
        enqueue(() -> summary.getFileSystem().delete(summary, false));
        written().join();
    }

    static String shortened(String name) {
        return name.codePoints().limit(MAX_NAME_CHARS)
                .collect(StringBuilder::new, StringBuilder::appendCodePoint, StringBuilder::append).toString();
    }

    private void report(Graph graph, boolean isHeld) throws IOException {
        // 0 leaves them to the run, whose parallelism may change in place. The reactive mode takes the slots that there are.
        boolean needsMore = graph.slots() > cluster.get(CoreOptions.DEFAULT_PARALLELISM);
        int slots = needsMore && !cluster.contains(JobManagerOptions.SCHEDULER_MODE) ? graph.slots() : 0;
        ObjectNode report = Json.object().put("slots", slots).put("is_partial", isPartial).put(ASYNC_STATE, graph.hasAsyncState);
        if (isHeld && graph.isStreaming && graph.checkpointing != null) {
            report.put("unusable", StorageCheck.problem(graph.checkpointing, cluster).orElse(null));
        }
        String state = cluster.get(Settings.CHECK_STATE);
        if (isHeld && graph.isStreaming && !state.isEmpty()) {
            String writer = cluster.get(Settings.CHECK_WRITER_DIR);
            JsonNode names = writer.isEmpty() ? Json.object() : read(new Path(writer, SUMMARY)).path("operators");
            new StateCheck(cluster, graph, names).addTo(report, state);
        }
        file.write(report.toString());
        if (graph.isStreaming) {
            ObjectNode kept = Json.record().put("slots", slots).put(ASYNC_STATE, graph.hasAsyncState);
            ObjectNode names = kept.putObject("operators");
            graph.chains.forEach(chain -> chain.operators.forEach((id, name) -> names.put(id.toHexString(), shortened(name))));
            try (OutputStream out = summary.getFileSystem().create(summary, FileSystem.WriteMode.OVERWRITE)) {
                out.write(kept.toString().getBytes(UTF_8));
            }
        }
    }

    private static JsonNode read(Path summary) {
        try (InputStream in = summary.getFileSystem().open(summary)) {
            return Json.parse(new String(in.readNBytes(MAX_SUMMARY_BYTES), UTF_8));
        } catch (IOException e) {
            LOG.debug("Failed to read {}.", summary, e);
            return Json.object();
        }
    }

    private synchronized void enqueue(RunnableWithException step) {
        if (!file.isWanted()) {
            return;
        }
        work = work.thenRunAsync(() -> {
            try {
                step.run();
            } catch (Exception | LinkageError e) {
                LOG.warn("Failed to report the job's graph.", e);
            }
        }, Hold::startThread);
    }
}
