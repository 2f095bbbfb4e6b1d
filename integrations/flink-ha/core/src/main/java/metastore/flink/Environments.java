package metastore.flink;

import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.flink.core.execution.PipelineExecutorServiceLoader;

/**
 * Makes every execution environment that main() obtains submit through a {@link SingleJob}. Flink has no hook that can reject a
 * submission in all of its APIs, so this uses private fields. They are the same from Flink 1.19 to 2.3.
 */
final class Environments {
    /** An API whose class is missing does not exist in this version of Flink. */
    private static final List<String> APIS = List.of("org.apache.flink.streaming.api.environment.StreamExecutionEnvironment",
            "org.apache.flink.api.java.ExecutionEnvironment", "org.apache.flink.datastream.impl.ExecutionEnvironmentImpl");
    /** Flink's own limit counts in each environment, and main() could catch its exception unnoticed. */
    private static final Map<String, Object> NO_LIMIT = Map.of(
            "enforceSingleJobExecution", false, "jobCountLimit", Integer.MAX_VALUE, "streamingJobCountLimit", Integer.MAX_VALUE);

    private Environments() {}

    /** Call it on the thread of main(). Flink removes the factories when main() ends. */
    static void guard(SingleJob job) throws ReflectiveOperationException {
        for (String name : APIS) {
            if (Classes.load(name)) {
                guardFactory(Class.forName(name), job);
            }
        }
    }

    private static void guardFactory(Class<?> api, SingleJob job) throws ReflectiveOperationException {
        Field shared = requiredField(api, "contextEnvironmentFactory");
        // The shared field may be that of a main() from an earlier leadership, which has ended since.
        Optional<Field> local = field(api, "threadLocalContextEnvironmentFactory");
        Object factory = local.isPresent() ? ((ThreadLocal<?>) local.get().get(null)).get() : shared.get(null);
        if (factory != null) {
            Method initialize = api.getDeclaredMethod("initializeContextEnvironment", shared.getType());
            initialize.setAccessible(true);
            Object guarded = Proxies.intercept(factory, "createExecutionEnvironment", create -> guard(create.call(), job));
            initialize.invoke(null, guarded);
        }
    }

    private static Object guard(Object environment, SingleJob job) throws ReflectiveOperationException {
        Class<?> type = environment.getClass();
        Field loader = requiredField(type, "executorServiceLoader");
        loader.set(environment, job.guard((PipelineExecutorServiceLoader) loader.get(environment)));
        for (Map.Entry<String, Object> setting : NO_LIMIT.entrySet()) {
            Optional<Field> limit = field(type, setting.getKey());
            if (limit.isPresent()) {
                limit.get().set(environment, setting.getValue());
            }
        }
        return environment;
    }

    private static Field requiredField(Class<?> type, String name) throws NoSuchFieldException {
        return field(type, name).orElseThrow(() -> new NoSuchFieldException(type + " of this Flink has no field " + name));
    }

    private static Optional<Field> field(Class<?> type, String name) {
        try {
            Field field = type.getDeclaredField(name);
            field.setAccessible(true);
            return Optional.of(field);
        } catch (NoSuchFieldException e) {
            return Optional.<Class<?>>ofNullable(type.getSuperclass()).flatMap(parent -> field(parent, name));
        }
    }
}
