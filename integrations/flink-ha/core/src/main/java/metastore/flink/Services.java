package metastore.flink;

import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.util.concurrent.Executor;
import java.util.function.UnaryOperator;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.TaskManagerOptions;
import org.apache.flink.runtime.highavailability.HighAvailabilityServices;
import org.apache.flink.runtime.leaderelection.LeaderContender;
import org.apache.flink.runtime.leaderelection.LeaderElection;
import org.apache.flink.runtime.leaderretrieval.LeaderRetrievalService;

/** The part of Flink's {@code HighAvailabilityServices} that is the same in every version. */
final class Services extends Adapter {
    private final Addresses addresses;
    private final DeadTaskManagers deadTaskManagers;

    private Services(Configuration configuration, Executor executor) throws IOException {
        super(new Backend(configuration), configuration, executor);
        addresses = new Addresses(backend.store);
        deadTaskManagers = new DeadTaskManagers(backend.store);
        SqlScript.prepare(backend, configuration);
        Program.prepare(backend, configuration);
        if (backend.isApplication()) {
            configuration.getOptional(TaskManagerOptions.TASK_MANAGER_RESOURCE_ID)
                    .ifPresent(id -> DeadTaskManagers.withdraw(backend.store, id));
        }
    }

    /** Its return type keeps the factory from loading the adapter before it has checked Flink's version. */
    static HighAvailabilityServices create(Configuration configuration, Executor executor) throws IOException {
        return new Services(configuration, executor);
    }

    @Override
    public LeaderElection getResourceManagerLeaderElection() {
        return intercept(super.getResourceManagerLeaderElection(), deadTaskManagers::add);
    }

    @Override
    public LeaderElection getJobManagerLeaderElection(JobID job) {
        return intercept(super.getJobManagerLeaderElection(job), contender -> {
            deadTaskManagers.add(contender);
            return backend.hold.map(hold -> hold.delay(job, contender)).orElse(contender);
        });
    }

    /** Lets {@code change} see and replace the contender. A proxy, because the other methods differ between patch releases. */
    private LeaderElection intercept(LeaderElection election, UnaryOperator<LeaderContender> change) {
        if (!backend.isApplication()) {
            return election;
        }
        InvocationHandler handler = (proxy, method, args) -> {
            try {
                boolean isStart = method.getName().equals("startLeaderElection");
                return method.invoke(election, isStart ? new Object[] {change.apply((LeaderContender) args[0])} : args);
            } catch (InvocationTargetException e) {
                throw e.getCause();
            }
        };
        Class<?>[] interfaces = {LeaderElection.class};
        return (LeaderElection) Proxy.newProxyInstance(getClass().getClassLoader(), interfaces, handler);
    }

    @Override
    protected LeaderRetrievalService createLeaderRetrievalService(String component) {
        return addresses.retriever(component);
    }

    @Override
    protected void internalClose() {
        addresses.close();
        deadTaskManagers.close();
        backend.hold.ifPresent(Hold::close);
        backend.election.close();
    }

    /** If another JobManager leads by now, this fails, and Flink keeps the files too. */
    @Override
    protected void internalCleanup() throws IOException {
        // A deployment has yet to read its newest state. A dispatcher deletes the keys after that.
        if (!backend.isDeployment()) {
            backend.election.term().write(Json.delete(backend.keys.root()));
        }
        backend.report.delete();
    }

    @Override
    protected void internalCleanupJobData(JobID job) throws IOException {
        backend.election.term().write(Json.delete(backend.keys.job(job)));
    }

    @Override
    protected String getLeaderPathForResourceManager() {
        return "resource-manager";
    }

    @Override
    protected String getLeaderPathForDispatcher() {
        return "dispatcher";
    }

    @Override
    protected String getLeaderPathForJobManager(JobID job) {
        return "job-" + job;
    }

    @Override
    protected String getLeaderPathForRestServer() {
        return Keys.REST;
    }
}
