package metastore.flink.sql;

import java.lang.reflect.Method;
import org.apache.flink.table.catalog.CatalogManager;
import org.apache.flink.table.catalog.GenericInMemoryCatalog;
import org.apache.flink.table.catalog.ObjectIdentifier;
import org.apache.flink.table.operations.CreateTableASOperation;
import org.apache.flink.table.operations.Operation;
import org.apache.flink.table.operations.ReplaceTableAsOperation;
import org.apache.flink.table.operations.ddl.CreateDatabaseOperation;
import org.apache.flink.table.operations.ddl.CreateTableOperation;

/** Tells the definitions that a new JobManager must repeat from those that it must not. */
final class Definitions {
    private Definitions() {}

    /** Returns the CREATE TABLE of a statement that also fills the table, and any other operation as it is. */
    static Operation withoutJob(Operation operation) {
        if (operation instanceof CreateTableASOperation) {
            return ((CreateTableASOperation) operation).getCreateTableOperation();
        } else if (operation instanceof ReplaceTableAsOperation) {
            return ((ReplaceTableAsOperation) operation).getCreateTableOperation();
        }
        return operation;
    }

    /** True for a CREATE IF NOT EXISTS of a table or a database that exists, which therefore has no effect. */
    static boolean existsAlready(Operation operation, CatalogManager catalogs) {
        if (operation instanceof CreateTableOperation && ((CreateTableOperation) operation).isIgnoreIfExists()) {
            ObjectIdentifier table = ((CreateTableOperation) operation).getTableIdentifier();
            return catalogs.getCatalog(table.getCatalogName()).filter(found -> found.tableExists(table.toObjectPath()))
                    .isPresent();
        } else if (operation instanceof CreateDatabaseOperation && ((CreateDatabaseOperation) operation).isIgnoreIfExists()) {
            CreateDatabaseOperation create = (CreateDatabaseOperation) operation;
            return catalogs.getCatalog(create.getCatalogName()).filter(found -> found.databaseExists(create.getDatabaseName()))
                    .isPresent();
        }
        return false;
    }

    /** True if the operation changes only a catalog in memory. Flink's operations have no common type that names theirs. */
    static boolean isInMemory(Operation operation, CatalogManager catalogs) throws ReflectiveOperationException {
        for (Method method : operation.getClass().getMethods()) {
            if (method.getName().matches("get((Table|View|Function|Model)Identifier|CatalogName)")) {
                Object name = method.invoke(operation);
                String catalog = name instanceof ObjectIdentifier ? ((ObjectIdentifier) name).getCatalogName() : name.toString();
                return catalogs.getCatalog(catalog).filter(found -> found.getClass() == GenericInMemoryCatalog.class).isPresent();
            }
        }
        return false;
    }
}
