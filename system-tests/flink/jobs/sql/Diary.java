import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Set;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.table.catalog.Catalog;
import org.apache.flink.table.catalog.CatalogDatabase;
import org.apache.flink.table.catalog.GenericInMemoryCatalog;
import org.apache.flink.table.factories.CatalogFactory;

/** The catalog {@code diary}, which appends the name of each new database to the file {@code path}. */
public class Diary implements CatalogFactory {
    @Override
    public String factoryIdentifier() {
        return "diary";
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
    public Catalog createCatalog(Context context) {
        Path file = Path.of(context.getOptions().get("path"));
        return new GenericInMemoryCatalog(context.getName()) {
            @Override
            public void createDatabase(String name, CatalogDatabase database, boolean ignoreIfExists) {
                try {
                    Files.createDirectories(file.getParent());
                    Files.writeString(file, name + "\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
                } catch (IOException e) {
                    throw new UncheckedIOException(e);
                }
            }
        };
    }
}
