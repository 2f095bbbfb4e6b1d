package metastore.flink.sql;

import java.lang.reflect.Field;
import java.lang.reflect.Proxy;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import javax.annotation.Nullable;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.TableConfig;
import org.apache.flink.table.api.internal.TableEnvironmentImpl;
import org.apache.flink.table.catalog.CatalogManager;
import org.apache.flink.table.catalog.FunctionCatalog;
import org.apache.flink.table.delegation.Executor;
import org.apache.flink.table.delegation.ExecutorFactory;
import org.apache.flink.table.factories.FactoryUtil;
import org.apache.flink.table.factories.PlannerFactoryUtil;
import org.apache.flink.table.module.ModuleManager;
import org.apache.flink.table.resource.ResourceManager;

/**
 * The catalogs, functions and JARs that a script's statements share. Like Flink's SQL gateway, it creates a new planner
 * for them whenever needed, because a planner has one runtime mode and submits one job.
 */
final class Session {
    static final String JOB_ID = "$internal.pipeline.job-id";
    /** The field with which Flink 2.3 chooses a job's id by the job's name. */
    private static final String ID_MANAGER = "jobIdManager";
    private static final String IN_MEMORY = "generic_in_memory";

    /** True if the definitions of catalogs outlast the session. */
    final boolean storesCatalogs;
    private final Map<String, String> run;
    private final TableConfig config;
    private final CatalogManager catalogs;
    private final ModuleManager modules;
    private final ResourceManager resources;
    private final FunctionCatalog functions;
    @Nullable private TableEnvironmentImpl tables;
    @Nullable private Object execution;
    private Map<String, String> applied = Map.of();

    /** {@code settings} are those of the first statement. Flink reads some only once, such as the catalog store. */
    Session(Map<String, String> run, Map<String, String> settings) {
        this.run = run;
        Map<String, String> initial = new HashMap<>(run);
        initial.keySet().removeIf(key -> !key.startsWith("table."));
        initial.putAll(settings);
        initial.remove(JOB_ID);
        storesCatalogs = !initial.getOrDefault("table.catalog-store.kind", IN_MEMORY).equals(IN_MEMORY);
        TableEnvironmentImpl first = TableEnvironmentImpl.create(Configuration.fromMap(initial));
        config = first.getConfig();
        config.setRootConfiguration(executor(new Configuration()).getConfiguration());
        catalogs = first.getCatalogManager();
        modules = (ModuleManager) read(first, "moduleManager");
        resources = (ResourceManager) read(first, "resourceManager");
        functions = (FunctionCatalog) read(first, "functionCatalog");
    }

    /** Returns the configuration with which Flink has started main(). */
    static Map<String, String> runConfiguration() {
        return executor(new Configuration()).getConfiguration().toMap();
    }

    /** Has the JARs that the script has added. */
    ClassLoader classLoader() {
        return resources.getUserClassLoader();
    }

    /** Returns an environment with these settings. With {@code keepsPlanner}, it can submit what the last one has parsed. */
    TableEnvironmentImpl tables(Map<String, String> settings, boolean keepsPlanner) {
        boolean isNew = tables == null || !keepsPlanner && !settings.equals(applied);
        Configuration own = config.getConfiguration();
        if (isNew || !settings.equals(applied)) {
            own.keySet().forEach(own::removeKey);
            settings.forEach(own::setString);
            own.removeKey(JOB_ID);
            // The runner waits for a job itself.
            own.setString(Plan.DML_SYNC, "false");
            applied = settings;
        }
        if (isNew) {
            Executor executor = executor(new Configuration(own));
            String mode = settings.getOrDefault(Plan.RUNTIME_MODE, run.getOrDefault(Plan.RUNTIME_MODE, ""));
            tables = new TableEnvironmentImpl(catalogs, modules, resources, config, executor, functions,
                    PlannerFactoryUtil.createPlanner(executor, config, classLoader(), modules, catalogs, functions),
                    !mode.equalsIgnoreCase("batch")) {};
            execution = read(executor, "executionEnvironment");
        }
        return tables;
    }

    /** True if Flink chooses job ids itself, and after a failover rejects a configured id that it has not recovered. */
    boolean derivesJobIds() {
        return field(execution, ID_MANAGER).isPresent();
    }

    /** Sets the id of the job that the current environment submits. The next call of {@link #tables} returns another. */
    void nameJob(JobID id, @Nullable String name) throws ReflectiveOperationException {
        config.set(JOB_ID, id.toString());
        if (name != null) {
            config.set("pipeline.name", name);
        }
        Optional<Field> manager = field(execution, ID_MANAGER);
        if (manager.isPresent()) {
            Class<?> type = manager.get().getType();
            manager.get().set(execution, Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type},
                    (self, method, graph) -> graph[0].getClass().getMethod("setJobId", JobID.class).invoke(graph[0], id)));
        }
        // Flink checks a job with checkpoints against this loader, which lacks the added JARs (FLINK-28897).
        field(execution, "userClassloader").orElseThrow().set(execution, classLoader());
        tables = null;
    }

    private static Executor executor(Configuration configuration) {
        ClassLoader loader = Thread.currentThread().getContextClassLoader();
        return FactoryUtil.discoverFactory(loader, ExecutorFactory.class, ExecutorFactory.DEFAULT_IDENTIFIER)
                .create(configuration);
    }

    private static Object read(Object object, String name) {
        try {
            return field(object, name).orElseThrow(NoSuchFieldException::new).get(object);
        } catch (ReflectiveOperationException e) {
            throw new IllegalStateException("this version of Flink is not supported: " + object + " has no field " + name, e);
        }
    }

    private static Optional<Field> field(Object object, String name) {
        for (Class<?> type = object.getClass(); type != null; type = type.getSuperclass()) {
            for (Field field : type.getDeclaredFields()) {
                if (field.getName().equals(name)) {
                    field.setAccessible(true);
                    return Optional.of(field);
                }
            }
        }
        return Optional.empty();
    }
}
