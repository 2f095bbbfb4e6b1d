package metastore.flink;

import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletionException;
import javax.annotation.Nullable;
import org.apache.flink.api.common.JobExecutionResult;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.accumulators.AccumulatorHelper;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.jobmaster.JobResult;
import org.apache.flink.util.FlinkException;
import org.apache.flink.util.OptionalFailure;
import org.apache.flink.util.SerializedValue;

/**
 * The entry class of an application. It calls the program's main(), lets that submit only one job, and reports its end to the
 * node. Flink alone would drop a job from a second environment, and {@code System.exit} would look like a crash.
 */
public final class Program {
    /** The packages whose classes end the JVM after a fatal error, on any thread. */
    private static final List<String> FLINKS_OWN =
            List.of("org.apache.flink.runtime.", "org.apache.flink.core.", "org.apache.flink.util.", "org.apache.pekko.");
    private static final long POLL_MILLIS = 50;

    @Nullable private static volatile Backend application;
    private static volatile String entryClass = "";
    private static volatile NodeFile reportFile = new NodeFile("");

    private Program() {
    }

    /** Flink calls this again after each election. */
    public static void main(String[] args) throws Throwable {
        Backend backend = application;
        if (backend == null) {
            throw new IllegalStateException("only a node can start " + Program.class.getName());
        }
        Term term = backend.election.term();
        ClassLoader loader = Thread.currentThread().getContextClassLoader();
        MainReport report = new MainReport(reportFile, term::isActive);
        SingleJob job = new SingleJob(report, id -> awaitStoredResult(backend, term, id, loader));
        report.running();
        // It stays after main() has returned, because a thread of the program may exit later.
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            if (isExitOfProgram()) {
                job.reportExit();
            }
        }, "metastore-exit-report"));
        Optional<Throwable> thrown = Optional.empty();
        try {
            Environments.guard(job);
            findMain(loader).invoke(null, (Object) args);
        } catch (InvocationTargetException e) {
            thrown = Optional.of(e.getCause());
        } catch (Exception | Error e) {
            thrown = Optional.of(e);
        }
        // The JobManager's own shutdown makes main() fail too.
        if (!isShuttingDown()) {
            job.reportEnd(thrown);
        }
        job.checkNoRejection();
        if (thrown.isPresent()) {
            throw thrown.get();
        }
    }

    /** Called before Flink lists any job, so that the node never takes a main() that has yet to start for one that has ended. */
    static void prepare(Backend backend, Configuration configuration) {
        entryClass = configuration.get(Settings.MAIN_CLASS);
        if (!entryClass.isEmpty()) {
            application = backend;
            reportFile = new NodeFile(configuration.get(Settings.MAIN_REPORT_FILE));
            new MainReport(reportFile, () -> true).running();
        }
    }

    /** Flink reports the end of a job before it stores the result. Until then, a new JobManager would run the job again. */
    private static JobExecutionResult awaitStoredResult(Backend backend, Term term, JobID job, ClassLoader loader) {
        DirtyResults<JobResult> results = backend.results(backend.keys.jobResults());
        try {
            while (!results.has(job)) {
                if (!term.isActive()) {
                    throw new IOException("the JobManager has lost its leadership before it stored the job's result");
                }
                Thread.sleep(POLL_MILLIS);
            }
            JobResult stored = results.get(job);
            // collect() has only its last rows there. It must fail, and not take them for all.
            Map<String, SerializedValue<OptionalFailure<Object>>> accumulators = new HashMap<>(stored.getAccumulatorResults());
            accumulators.keySet().removeIf(name -> name.startsWith("tableResultCollect_"));
            return new JobExecutionResult(
                    job, stored.getNetRuntime(), AccumulatorHelper.deserializeAccumulators(accumulators, loader));
        } catch (IOException | ClassNotFoundException | InterruptedException e) {
            throw new CompletionException(e);
        }
    }

    private static Method findMain(ClassLoader loader) throws FlinkException {
        try {
            Class<?> found = Class.forName(entryClass, false, loader);
            Method main = found.getMethod("main", String[].class);
            if (Modifier.isPublic(found.getModifiers()) && Modifier.isStatic(main.getModifiers())) {
                return main;
            }
            throw new FlinkException("the entry class " + entryClass + " must be public, and its main() static");
        } catch (ClassNotFoundException e) {
            throw new FlinkException("the entry class " + entryClass + " is not in the job's JAR or its class path");
        } catch (NoSuchMethodException e) {
            throw new FlinkException("the entry class " + entryClass + " has no public method main(String[])");
        }
    }

    private static boolean isShuttingDown() {
        try {
            Runtime.getRuntime().removeShutdownHook(new Thread());
            return false;
        } catch (IllegalStateException e) {
            return true;
        }
    }

    /** True if the JVM shuts down because the program has called exit, and not because of a signal or of Flink. */
    private static boolean isExitOfProgram() {
        return Thread.getAllStackTraces().values().stream().anyMatch(Program::hasBegunExit);
    }

    /** A thread that calls exit during a shutdown only blocks. The one that has begun the shutdown runs the hooks. */
    static boolean hasBegunExit(StackTraceElement[] stack) {
        List<String> classes = List.of(Arrays.stream(stack).map(StackTraceElement::getClassName).toArray(String[]::new));
        String caller = classes.stream().filter(name -> !name.startsWith("java.")).findFirst().orElse("");
        return classes.contains("java.lang.ApplicationShutdownHooks") && classes.contains("java.lang.Runtime")
                && FLINKS_OWN.stream().noneMatch(caller::startsWith);
    }
}
