package metastore.flink;

import java.io.IOException;
import java.io.Serializable;
import java.time.Duration;
import java.util.Collection;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import java.util.Optional;
import java.util.concurrent.Executor;
import java.util.function.BiFunction;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.function.Supplier;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.RestartStrategyOptions;
import org.apache.flink.core.fs.Path;
import org.apache.flink.runtime.checkpoint.CheckpointIDCounter;
import org.apache.flink.runtime.checkpoint.CheckpointStoreUtil;
import org.apache.flink.runtime.checkpoint.CheckpointsCleaner;
import org.apache.flink.runtime.checkpoint.CompletedCheckpoint;
import org.apache.flink.runtime.checkpoint.CompletedCheckpointStore;
import org.apache.flink.runtime.checkpoint.DefaultCompletedCheckpointStore;
import org.apache.flink.runtime.checkpoint.DefaultCompletedCheckpointStoreUtils;
import org.apache.flink.runtime.highavailability.HighAvailabilityServicesUtils;
import org.apache.flink.runtime.jobmaster.JobResult;
import org.apache.flink.runtime.persistence.StateHandleStore.NotExistException;
import org.apache.flink.runtime.state.SharedStateRegistry;
import org.apache.flink.util.FlinkRuntimeException;
import org.apache.flink.util.function.RunnableWithException;

/**
 * Creates the stores that every Flink version needs. Flink creates most of them again after each election. Those keep
 * the term of their creation, so a component that is still stopping cannot write in this process's next term.
 */
final class Backend {
    /** Flink sorts checkpoints by name. */
    static final CheckpointStoreUtil CHECKPOINT_NAMES = new CheckpointStoreUtil() {
        @Override
        public String checkpointIDToName(long id) {
            return String.format(Locale.ROOT, "%019d", id);
        }

        @Override
        public long nameToCheckpointID(String name) {
            return name.matches("[0-9]{19}") ? Long.parseLong(name) : INVALID_CHECKPOINT_ID;
        }
    };

    final Store store;
    final Keys keys;
    final Election election;
    /** Present if this process has started before its deployment's previous job has ended. */
    final Optional<Hold> hold;
    final GraphReport report;
    private final Path directory;
    private final boolean isScript;
    private final Optional<DeploymentState> deployment;

    Backend(Configuration configuration) {
        Settings settings = new Settings(configuration);
        directory = HighAvailabilityServicesUtils.getClusterHighAvailableStoragePath(configuration);
        isScript = !configuration.get(Settings.SCRIPT_STATUS_FILE).isEmpty();
        store = Store.connect(settings);
        keys = store.keys;
        election = new Election(store, Standby.of(configuration));
        report = new GraphReport(configuration, directory);
        hold = configuration.get(Settings.HELD) ? Optional.of(new Hold(store, election, report)) : Optional.empty();
        deployment = DeploymentState.of(store, configuration, hold);
    }

    /** Stores the plan of a job that is being submitted. That of a held job is stored when its state is known. */
    void storePlan(JobID job, Supplier<Graph> graph, RunnableWithException put) throws Exception {
        // Flink 2.3 recovers a job by its name. Under another name, the job gets another id and would start without its state.
        if (report.isWanted() && !isScript && !job.toString().equals(keys.cluster)) {
            throw new IOException("Flink cannot recover the job, because main() has now given it another name: use a name "
                    + "without a time or a random part, in Beam with --jobName");
        }
        Optional<String> rejection = report.submitted(graph, hold.isPresent() && !hold.get().isReleased());
        if (rejection.isPresent()) {
            throw new IOException(rejection.get());
        }
        if (hold.isPresent()) {
            hold.get().store(job, put);
        } else {
            put.run();
        }
    }

    /**
     * Names Flink's default restart strategy in the job of an application. Flink ignores the strategy's settings unless it
     * is named, and with them the shorter backoff that a node configures.
     *
     * @param hasCheckpoints throws for a plan of Flink 2 that a session cluster has not deserialized yet
     */
    void nameRestartStrategy(BooleanSupplier hasCheckpoints, Configuration job, Configuration cluster) {
        boolean isNamed = job.contains(RestartStrategyOptions.RESTART_STRATEGY)
                || cluster.contains(RestartStrategyOptions.RESTART_STRATEGY);
        if (isApplication() && !isNamed && hasCheckpoints.getAsBoolean()) {
            ConfigOption<Duration> backoff = RestartStrategyOptions.RESTART_STRATEGY_EXPONENTIAL_DELAY_INITIAL_BACKOFF;
            job.set(RestartStrategyOptions.RESTART_STRATEGY, "exponential-delay");
            job.set(backoff, job.getOptional(backoff).orElse(cluster.get(backoff)));
        }
    }

    /** True in a process that a node has started. */
    boolean isApplication() {
        return store.settings.epoch > 0;
    }

    boolean isDeployment() {
        return deployment.isPresent();
    }

    /** Returns the state of the deployment that a job belongs to. */
    Optional<DeploymentState> deployment(JobID job) {
        return deployment.filter(state -> state.owns(job));
    }

    /** Flink creates this store first after an election, before it recovers any job. */
    <T extends Serializable> HandleStore<T> plans(HandleStore.Observer<T> observer, BiFunction<T, JobStatus, JobResult> result) {
        HandleStore<T> plans = handles(keys.plans(), "plan", observer);
        try {
            if (deployment.isPresent()) {
                deployment.get().settleInterruptedStop(election.term());
            }
            storeMissingResults(plans, result);
        } catch (IOException | ClassNotFoundException | NotExistException e) {
            throw new FlinkRuntimeException(e);
        }
        return plans;
    }

    /** Flink does not recover a job that has a result. Failing its recovery instead would end the whole JobManager. */
    private <T extends Serializable> void storeMissingResults(HandleStore<T> plans, BiFunction<T, JobStatus, JobResult> result)
            throws IOException, ClassNotFoundException, NotExistException {
        DirtyResults<JobResult> results = results(keys.jobResults());
        for (String name : plans.getAllHandles()) {
            JobID job = JobID.fromHexString(name);
            Optional<JobStatus> status = new EndMarker(store, election.term(), job).read();
            if (status.isPresent() && !results.has(job)) {
                results.add(job, result.apply(plans.getAndLock(name).retrieveState(), status.get()));
            }
        }
    }

    <T extends Serializable> HandleStore<T> handles(String prefix, String kind) {
        return handles(prefix, kind, state -> List.of());
    }

    private <T extends Serializable> HandleStore<T> handles(String prefix, String kind, HandleStore.Observer<T> observer) {
        Term term = election.term();
        return new HandleStore<>(store, () -> term, prefix, directory, kind, observer);
    }

    /** A result store lives as long as the process, so it writes in whichever term is current. */
    <T extends Serializable> DirtyResults<T> results(String prefix) {
        return new DirtyResults<>(new HandleStore<>(store, election::term, prefix, directory, "result", result -> List.of()));
    }

    CheckpointIDCounter counter(JobID job) {
        return new IdCounter(store, election.term(), keys.counter(job));
    }

    CompletedCheckpointStore checkpoints(JobID job, int retained, Executor executor,
            Function<Collection<CompletedCheckpoint>, SharedStateRegistry> registry) throws Exception {
        EndMarker end = new EndMarker(store, election.term(), job);
        Optional<DeploymentState> state = deployment(job);
        HandleStore<CompletedCheckpoint> handles = handles(keys.checkpoints(job), "checkpoint",
                checkpoint -> state.isPresent() ? state.get().completing(checkpoint) : List.of());
        Collection<CompletedCheckpoint> recovered =
                DefaultCompletedCheckpointStoreUtils.retrieveCompletedCheckpoints(handles, CHECKPOINT_NAMES);
        Optional<CompletedCheckpoint> newest = recovered.stream().max(Comparator.comparing(CompletedCheckpoint::getCheckpointID));
        if (state.isPresent() && newest.isPresent()) {
            state.get().recovering(newest.get());
        }
        return new DefaultCompletedCheckpointStore<>(
                retained, handles, CHECKPOINT_NAMES, recovered, registry.apply(recovered), executor) {
            @Override
            public void shutdown(JobStatus status, CheckpointsCleaner cleaner) throws Exception {
                if (state.isPresent() && status == JobStatus.FINISHED) {
                    state.get().finished();
                }
                end.write(status);
                super.shutdown(status, cleaner);
            }
        };
    }
}
