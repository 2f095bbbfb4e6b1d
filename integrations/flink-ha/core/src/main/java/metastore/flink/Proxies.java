package metastore.flink;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.util.Arrays;
import java.util.concurrent.Callable;
import java.util.stream.Stream;
import org.apache.flink.util.function.FunctionWithException;

/** Changes one method of an object of Flink's. A proxy, because the other methods differ between Flink's versions. */
final class Proxies {
    private Proxies() {}

    /** Returns an object with the interfaces of {@code target}. {@code around} gets each call of the named method. */
    @SuppressWarnings("unchecked")
    static <T> T intercept(T target, String name, FunctionWithException<Callable<Object>, Object, Exception> around) {
        InvocationHandler handler = (proxy, method, args) -> {
            Callable<Object> call = () -> {
                try {
                    return method.invoke(target, args);
                } catch (InvocationTargetException e) {
                    if (e.getCause() instanceof Error) {
                        throw (Error) e.getCause();
                    }
                    throw (Exception) e.getCause();
                }
            };
            return method.getName().equals(name) ? around.apply(call) : call.call();
        };
        Class<?>[] interfaces = Stream.<Class<?>>iterate(target.getClass(), type -> type != null, Class::getSuperclass)
                .flatMap(type -> Arrays.stream(type.getInterfaces())).distinct().toArray(Class<?>[]::new);
        return (T) Proxy.newProxyInstance(Proxies.class.getClassLoader(), interfaces, handler);
    }
}
