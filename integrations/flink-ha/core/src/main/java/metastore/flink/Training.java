package metastore.flink;

import static java.util.stream.Collectors.toList;

import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.GlobalConfiguration;
import org.apache.flink.core.execution.SavepointFormatType;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.minicluster.MiniClusterConfiguration;
import org.apache.flink.runtime.minicluster.RpcServiceSharing;
import org.apache.flink.runtime.rpc.RpcSystem;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;
import org.apache.flink.util.Reference;

/**
 * Loads the classes that a JobManager and a TaskManager need, for the class data archive that its JVM writes at its exit.
 * A node runs it in an empty directory. The argument is a configuration directory, of which it takes the TLS settings.
 */
public final class Training {
    /** The starts of the names of classes that an application needs, but a cluster in one JVM does not. */
    private static final List<String> FURTHER_CLASSES = List.of(
            "metastore/flink/", "org/apache/flink/client/", "org/apache/flink/container/", "org/apache/flink/core/plugin/",
            "org/apache/flink/runtime/entrypoint/", "org/apache/flink/runtime/highavailability/",
            "org/apache/flink/runtime/leader", "org/apache/flink/runtime/scheduler/adaptive/",
            "org/apache/flink/runtime/security/", "org/apache/flink/runtime/state/heap/",
            "org/apache/flink/runtime/util/config/", "org/apache/commons/cli/",
            "org/apache/flink/shaded/jackson2/com/fasterxml/jackson/databind/node/");

    private Training() {}

    /** Exits the JVM, with 0 if the jobs have run. */
    public static void main(String[] args) throws Exception {
        Configuration configuration = Configuration.fromMap(Map.of(
                "taskmanager.memory.managed.size", "64m", "taskmanager.memory.network.min", "32m",
                "taskmanager.memory.network.max", "32m", "state.backend.local-recovery", "true",
                "rest.bind-address", "127.0.0.1", "jobmanager.bind-host", "127.0.0.1", "taskmanager.bind-host", "127.0.0.1",
                "jobmanager.rpc.address", "127.0.0.1", "taskmanager.host", "127.0.0.1", "pekko.ask.timeout", "5 min"));
        GlobalConfiguration.loadConfiguration(args[0]).toMap().forEach((key, value) -> {
            if (key.startsWith("security.ssl.")) {
                configuration.setString(key, value);
            }
        });
        try (MiniCluster cluster = new MiniCluster(new MiniClusterConfiguration.Builder().setConfiguration(configuration)
                .setNumTaskManagers(2).setNumSlotsPerTaskManager(1).setRpcServiceSharing(RpcServiceSharing.DEDICATED)
                .withRandomPorts().build(), () -> Reference.owned(onLoopback(RpcSystem.load(configuration))))) {
            cluster.start();
            runJob(cluster, runJob(cluster, null));
            callRestApi(cluster.getRestAddress().get());
            Classes.below(FURTHER_CLASSES).forEach(Classes::load);
            // Before the cluster closes its class loaders, whose classes the archive would then lack.
            System.exit(0);
        } catch (Exception e) {
            for (Throwable cause = e; cause != null; cause = cause.getCause()) {
                System.err.println(cause + " at " + Arrays.stream(cause.getStackTrace()).limit(2).collect(toList()));
            }
            // The JVM would write an archive at its exit.
            Runtime.getRuntime().halt(1);
        }
    }

    /** A cluster in one JVM has no setting for the address of its metrics service, which would listen on all. */
    private static RpcSystem onLoopback(RpcSystem system) {
        InvocationHandler handler = (proxy, method, arguments) -> {
            Object result = method.invoke(system, arguments);
            if (method.getName().equals("remoteServiceBuilder")) {
                return ((RpcSystem.RpcServiceBuilder) result).withBindAddress("127.0.0.1");
            }
            return result;
        };
        return (RpcSystem) Proxy.newProxyInstance(RpcSystem.class.getClassLoader(), new Class<?>[] {RpcSystem.class}, handler);
    }

    /** Runs a job with keyed state from a savepoint, if there is one, and returns the savepoint with which it stops. */
    private static String runJob(MiniCluster cluster, String savepoint) throws Exception {
        String directory = Path.of("state").toAbsolutePath().toUri().toString();
        Configuration settings = Configuration.fromMap(Map.of(
                "state.backend.type", savepoint == null ? "hashmap" : "rocksdb", "state.checkpoints.dir", directory,
                "execution.checkpointing.interval", "1 h", "restart-strategy.type", "none"));
        if (savepoint != null) {
            settings.setString("execution.savepoint.path", savepoint);
        }
        StreamExecutionEnvironment environment = new StreamExecutionEnvironment(settings).setParallelism(2);
        environment.fromSequence(1, Long.MAX_VALUE - 1).filter(Training::isSlowly).keyBy(number -> number % 8, Types.LONG)
                .reduce(Math::max).sinkTo(new DiscardingSink<>());
        JobID job = cluster.submitJob(environment.getStreamGraph().getJobGraph()).get().getJobID();
        while (!hasCheckpointed(cluster, job)) {
            Thread.sleep(200);
        }
        cluster.getArchivedExecutionGraph(job).get();
        return cluster.stopWithSavepoint(job, directory, false, SavepointFormatType.CANONICAL).get();
    }

    private static boolean isSlowly(long number) throws InterruptedException {
        Thread.sleep(5);
        return number > 0;
    }

    private static boolean hasCheckpointed(MiniCluster cluster, JobID job) throws Exception {
        try {
            cluster.triggerCheckpoint(job).get();
            return true;
        } catch (ExecutionException e) {
            if (cluster.getJobStatus(job).get().isTerminalState()) {
                throw e;
            }
            return false;
        }
    }

    /** The handshake fails, after the client of the store has loaded most of its classes. */
    private static void callRestApi(URI address) throws InterruptedException {
        HttpClient client = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
        for (String scheme : List.of("http", "https")) {
            try {
                HttpRequest request = HttpRequest.newBuilder(URI.create(scheme + "://127.0.0.1:" + address.getPort()))
                        .POST(HttpRequest.BodyPublishers.ofString(Json.parse("{}").toString())).timeout(Duration.ofSeconds(5))
                        .build();
                client.send(request, BodyHandlers.ofString());
            } catch (IOException e) {
                System.out.println(e);
            }
        }
    }
}
