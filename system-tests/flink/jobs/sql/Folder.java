import java.io.File;
import org.apache.flink.connector.file.table.FileSystemTableFactory;
import org.apache.flink.table.connector.ChangelogMode;
import org.apache.flink.table.connector.sink.DynamicTableSink;
import org.apache.flink.table.connector.sink.abilities.SupportsTruncate;

/** The connector {@code folder}, which reads like {@code filesystem} and can be truncated. */
public class Folder extends FileSystemTableFactory {
    @Override
    public String factoryIdentifier() {
        return "folder";
    }

    @Override
    public DynamicTableSink createDynamicTableSink(Context context) {
        return new Sink(new File(context.getCatalogTable().getOptions().get("path")));
    }

    private static final class Sink implements DynamicTableSink, SupportsTruncate {
        private final File directory;

        Sink(File directory) {
            this.directory = directory;
        }

        @Override
        public void executeTruncation() {
            for (File file : directory.listFiles()) {
                file.delete();
            }
        }

        @Override
        public ChangelogMode getChangelogMode(ChangelogMode mode) {
            return mode;
        }

        @Override
        public SinkRuntimeProvider getSinkRuntimeProvider(DynamicTableSink.Context context) {
            throw new UnsupportedOperationException("a folder takes no rows");
        }

        @Override
        public DynamicTableSink copy() {
            return this;
        }

        @Override
        public String asSummaryString() {
            return "folder";
        }
    }
}
