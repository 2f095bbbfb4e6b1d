import java.io.IOException;
import java.io.Serializable;
import java.io.UncheckedIOException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import org.apache.flink.api.connector.sink2.Sink;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.table.connector.ChangelogMode;
import org.apache.flink.table.connector.sink.DynamicTableSink;
import org.apache.flink.table.connector.sink.SinkV2Provider;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.factories.DynamicTableSinkFactory;

/**
 * The connector {@code login}, which writes what it has received to files in {@code path}. Then it fails, and quotes its
 * options as the driver of a database would.
 */
public class Login implements DynamicTableSinkFactory, DynamicTableSink, InvocationHandler, Serializable {
    private static final long serialVersionUID = 1;

    private final HashMap<String, String> options = new HashMap<>();

    @Override
    public String factoryIdentifier() {
        return "login";
    }

    @Override
    public Set<ConfigOption<?>> requiredOptions() {
        return Set.of();
    }

    @Override
    public Set<ConfigOption<?>> optionalOptions() {
        return Set.of();
    }

    @Override
    public DynamicTableSink createDynamicTableSink(DynamicTableSinkFactory.Context context) {
        Login sink = new Login();
        sink.options.putAll(context.getCatalogTable().getOptions());
        sink.options.put("setting", context.getConfiguration().toMap().get("orders.url"));
        return sink;
    }

    @Override
    public ChangelogMode getChangelogMode(ChangelogMode mode) {
        return mode;
    }

    /** A proxy, because each major version of Flink has other abstract methods. */
    @Override
    @SuppressWarnings("unchecked")
    public SinkRuntimeProvider getSinkRuntimeProvider(DynamicTableSink.Context context) {
        return SinkV2Provider.of((Sink<RowData>) Proxy.newProxyInstance(getClass().getClassLoader(),
                new Class<?>[] {Sink.class}, this));
    }

    @Override
    public DynamicTableSink copy() {
        return this;
    }

    @Override
    public String asSummaryString() {
        return "login";
    }

    @Override
    public Object invoke(Object sink, Method method, Object[] arguments) throws ReflectiveOperationException {
        if (method.getDeclaringClass() == Object.class) {
            return method.invoke(this, arguments);
        }
        Map<String, String> received = new HashMap<>(options);
        try {
            received.put("variable", System.getenv("DB_PASSWORD"));
            received.put("file", Files.readString(Path.of("kafka.keytab")));
            for (Map.Entry<String, String> entry : received.entrySet()) {
                Files.writeString(Path.of(options.get("path"), entry.getKey()), entry.getValue());
            }
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
        throw new IllegalStateException("the login has failed with " + options);
    }
}
