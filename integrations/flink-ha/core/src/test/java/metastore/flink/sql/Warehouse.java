package metastore.flink.sql;

import java.util.List;
import java.util.Optional;
import java.util.Set;
import org.apache.flink.api.common.io.GenericInputFormat;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;
import org.apache.flink.table.catalog.Catalog;
import org.apache.flink.table.catalog.CatalogBaseTable;
import org.apache.flink.table.catalog.GenericInMemoryCatalog;
import org.apache.flink.table.catalog.ObjectPath;
import org.apache.flink.table.catalog.exceptions.CatalogException;
import org.apache.flink.table.catalog.exceptions.DatabaseNotExistException;
import org.apache.flink.table.catalog.exceptions.TableAlreadyExistException;
import org.apache.flink.table.catalog.exceptions.TableNotExistException;
import org.apache.flink.table.connector.ChangelogMode;
import org.apache.flink.table.connector.RowLevelModificationScanContext;
import org.apache.flink.table.connector.sink.DynamicTableSink;
import org.apache.flink.table.connector.sink.SinkV2Provider;
import org.apache.flink.table.connector.sink.abilities.SupportsDeletePushDown;
import org.apache.flink.table.connector.sink.abilities.SupportsRowLevelDelete;
import org.apache.flink.table.connector.sink.abilities.SupportsTruncate;
import org.apache.flink.table.connector.source.DynamicTableSource;
import org.apache.flink.table.connector.source.InputFormatProvider;
import org.apache.flink.table.connector.source.ScanTableSource;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.expressions.ResolvedExpression;
import org.apache.flink.table.factories.CatalogFactory;
import org.apache.flink.table.factories.DynamicTableFactory;
import org.apache.flink.table.factories.DynamicTableSinkFactory;
import org.apache.flink.table.factories.DynamicTableSourceFactory;
import org.apache.flink.table.procedure.ProcedureContext;
import org.apache.flink.table.procedures.Procedure;

/** The external catalog and the connector {@code warehouse}, which report their effects to {@link FakeApplication}. */
public final class Warehouse implements CatalogFactory, DynamicTableSourceFactory, DynamicTableSinkFactory {
    @Override
    public String factoryIdentifier() {
        return "warehouse";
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
    public Catalog createCatalog(CatalogFactory.Context context) {
        if (FakeApplication.current.isCatalogDown) {
            throw new CatalogException("the catalog is down");
        }
        return FakeApplication.current.catalog;
    }

    @Override
    public DynamicTableSource createDynamicTableSource(DynamicTableFactory.Context context) {
        return new Table(context.getObjectIdentifier().getObjectName());
    }

    @Override
    public DynamicTableSink createDynamicTableSink(DynamicTableFactory.Context context) {
        return new Table(context.getObjectIdentifier().getObjectName());
    }

    /** The runner treats a subclass of the in-memory catalog as external. */
    static Catalog newCatalog() {
        return new GenericInMemoryCatalog("w", "db") {
            @Override
            public void createTable(ObjectPath path, CatalogBaseTable table, boolean ignoreIfExists)
                    throws TableAlreadyExistException, DatabaseNotExistException {
                super.createTable(path, table, ignoreIfExists);
                FakeApplication.current.effect("create " + path.getObjectName());
            }

            @Override
            public void dropTable(ObjectPath path, boolean ignoreIfNotExists) throws TableNotExistException {
                super.dropTable(path, ignoreIfNotExists);
                FakeApplication.current.effect("drop " + path.getObjectName());
            }

            @Override
            public CatalogBaseTable getTable(ObjectPath path) throws TableNotExistException {
                if (FakeApplication.current.lookupFailure != null) {
                    throw FakeApplication.current.lookupFailure;
                }
                return super.getTable(path);
            }

            @Override
            public Procedure getProcedure(ObjectPath path) {
                return new Compact();
            }
        };
    }

    /** Reports the id that a job of the procedure would be configured with. */
    public static final class Compact implements Procedure {
        public String[] call(ProcedureContext context) {
            int job = FakeApplication.offset(FakeApplication.configuredId(context.getExecutionEnvironment()));
            FakeApplication.current.effect("call as " + job);
            return new String[0];
        }
    }

    /** A DELETE starts a job only if it has a condition. */
    private static final class Table
            implements ScanTableSource, DynamicTableSink, SupportsTruncate, SupportsDeletePushDown, SupportsRowLevelDelete {
        private final String name;

        Table(String name) {
            this.name = name;
        }

        @Override
        public void executeTruncation() {
            FakeApplication.current.effect("truncate " + name);
        }

        @Override
        public boolean applyDeleteFilters(List<ResolvedExpression> filters) {
            return filters.isEmpty();
        }

        @Override
        public Optional<Long> executeDeletion() {
            FakeApplication.current.effect("delete " + name);
            return Optional.empty();
        }

        @Override
        public RowLevelDeleteInfo applyRowLevelDelete(RowLevelModificationScanContext context) {
            return new RowLevelDeleteInfo() {};
        }

        @Override
        public ChangelogMode getChangelogMode() {
            return ChangelogMode.insertOnly();
        }

        @Override
        public ChangelogMode getChangelogMode(ChangelogMode requested) {
            return requested;
        }

        @Override
        public ScanRuntimeProvider getScanRuntimeProvider(ScanContext context) {
            return InputFormatProvider.of(new NoRows());
        }

        @Override
        public SinkRuntimeProvider getSinkRuntimeProvider(DynamicTableSink.Context context) {
            return SinkV2Provider.of(new DiscardingSink<>());
        }

        @Override
        public Table copy() {
            return this;
        }

        @Override
        public String asSummaryString() {
            return name;
        }
    }

    private static final class NoRows extends GenericInputFormat<RowData> {
        private static final long serialVersionUID = 1;

        @Override
        public boolean reachedEnd() {
            return true;
        }

        @Override
        public RowData nextRecord(RowData reuse) {
            return null;
        }
    }
}
