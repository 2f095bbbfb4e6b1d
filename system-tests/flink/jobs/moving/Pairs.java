package metastore.flink;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.execution.SavepointFormatType;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.runtime.jobgraph.SavepointRestoreSettings;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.minicluster.MiniClusterConfiguration;
import org.apache.flink.runtime.util.EnvironmentInformation;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.streaming.api.graph.StreamGraph;
import org.apache.flink.util.InstantiationUtil;

/**
 * Compares the plugin's check of an upgrade with a real restore, for each line of pairs.txt. The check gets a checkpoint
 * of the running job, and then the savepoint with which that job stops. Arguments: {@code FILE DIRECTORY SCHEDULER}.
 */
public final class Pairs {
    private final MiniCluster cluster;
    private final Path directory;
    /** A checkpoint and the savepoint of each old program. */
    private final Map<String, List<String>> snapshots = new HashMap<>();

    private Pairs(MiniCluster cluster, Path directory) {
        this.cluster = cluster;
        this.directory = directory;
    }

    public static void main(String[] args) throws Exception {
        Configuration settings = Configuration.fromMap(Map.of(
                "rest.bind-address", "127.0.0.1", "jobmanager.bind-host", "127.0.0.1", "taskmanager.bind-host", "127.0.0.1",
                "pekko.ask.timeout", "5 min", "taskmanager.memory.segment-size", "4kb", "jobmanager.scheduler", args[2]));
        int wrong = 0;
        try (MiniCluster cluster = new MiniCluster(new MiniClusterConfiguration.Builder().setConfiguration(settings)
                .setNumSlotsPerTaskManager(8).withRandomPorts().build())) {
            cluster.start();
            Pairs pairs = new Pairs(cluster, Path.of(args[1]));
            for (String line : Files.readAllLines(Path.of(args[0]))) {
                if (!line.isBlank() && !line.startsWith("#")) {
                    wrong += pairs.agrees(line) ? 0 : 1;
                }
            }
        }
        System.exit(wrong);
    }

    private boolean agrees(String line) throws Exception {
        String[] columns = line.split(" *\\| *");
        List<String> state = snapshotsOf(columns[1]);
        String early = verdict(columns[2], state.get(0), false);
        String exact = verdict(columns[2], state.get(1), true);
        boolean restores = restores(columns[2], state.get(1));
        String expected = columns[0].equals("unchecked") ? "fits" : columns[0];
        boolean agrees = early.equals(expected) && exact.equals(expected) && restores == columns[0].matches("fits|dropped");
        System.out.println(agrees ? "ok: " + line : "FAILED: " + line + ": " + List.of(early, exact, restores));
        return agrees;
    }

    private List<String> snapshotsOf(String program) throws Exception {
        if (!snapshots.containsKey(program)) {
            JobID job = cluster.submitJob(build(program).getJobGraph()).get().getJobID();
            checkpoint(job);
            // Some operators have state only after their first record.
            Thread.sleep(1000);
            Path copy = Files.createTempDirectory(directory, "checkpoint").resolve("_metadata");
            Files.copy(Path.of(checkpoint(job).substring("file:".length()), "_metadata"), copy);
            String target = directory.toUri().toString();
            snapshots.put(program,
                    List.of(copy.toString(), cluster.stopWithSavepoint(job, target, false, SavepointFormatType.CANONICAL).get()));
        }
        return snapshots.get(program);
    }

    private String verdict(String program, String snapshot, boolean isFinal) throws Exception {
        Configuration settings = new Configuration().set(Settings.CHECK_FINAL, isFinal);
        Graph graph = graphOf(build(program));
        if (graph.slots() != Graph.of(build(program).getJobGraph()).slots()) {
            return "other slots";
        }
        var report = Json.object();
        new StateCheck(settings, graph, Json.object()).addTo(report, snapshot);
        JsonNode result = report.get("state");
        return result.has("mismatches") ? result.at("/mismatches/0/kind").asText("fits") : result.toString();
    }

    /** Takes the plan that a JobManager of this version gets. */
    private static Graph graphOf(StreamGraph program) throws Exception {
        Object plan = EnvironmentInformation.getVersion().startsWith("1.") ? program.getJobGraph() : program;
        // Flink 2 creates these at their first use.
        plan.getClass().getMethod("getCheckpointingSettings").invoke(plan);
        // The bytes themselves include the capacity of each map.
        int size = InstantiationUtil.serializeObject(plan).length;
        Graph graph = plan instanceof JobGraph job ? Graph.of(job)
                : (Graph) Arrays.stream(Class.forName("metastore.flink.PlanGraph").getDeclaredMethods())
                        .filter(method -> method.getName().equals("of")).findFirst().orElseThrow().invoke(null, plan);
        if (InstantiationUtil.serializeObject(plan).length != size) {
            throw new AssertionError("reading the graph has changed the plan that Flink stores");
        }
        return graph;
    }

    private boolean restores(String program, String savepoint) throws Exception {
        JobGraph graph = build(program).getJobGraph();
        graph.setSavepointRestoreSettings(SavepointRestoreSettings.forPath(savepoint, mayDrop(program)));
        JobID job = cluster.submitJob(graph).get().getJobID();
        if (checkpoint(job) == null) {
            return false;
        }
        // A serializer that does not fit may fail only at the first record.
        Thread.sleep(300);
        boolean works = checkpoint(job) != null;
        cluster.cancelJob(job);
        cluster.requestJobResult(job).get();
        return works;
    }

    private StreamGraph build(String program) {
        StreamGraph graph = Programs.build(program, directory.toUri().toString());
        if (mayDrop(program)) {
            graph.setSavepointRestoreSettings(SavepointRestoreSettings.forPath("/placeholder", true));
        }
        return graph;
    }

    private static boolean mayDrop(String program) {
        return program.contains("allow=true");
    }

    /** Returns the path of a new checkpoint, or null if the job fails. */
    private String checkpoint(JobID job) throws Exception {
        for (int tries = 0; tries < 1200; tries++) {
            try {
                // Flink may never answer for a job that is failing.
                return cluster.triggerCheckpoint(job).get(20, TimeUnit.SECONDS);
            } catch (ExecutionException | TimeoutException e) {
                if (cluster.getJobStatus(job).get().isTerminalState()) {
                    return null;
                }
                Thread.sleep(100);
            }
        }
        throw new IllegalStateException("job " + job + " neither runs nor fails");
    }
}
