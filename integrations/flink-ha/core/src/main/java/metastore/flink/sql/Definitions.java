package metastore.flink.sql;

import java.lang.reflect.Method;
import org.apache.flink.table.catalog.CatalogManager;
import org.apache.flink.table.catalog.GenericInMemoryCatalog;
import org.apache.flink.table.catalog.ObjectIdentifier;
import org.apache.flink.table.operations.CreateTableASOperation;
import org.apache.flink.table.operations.Operation;
import org.apache.flink.table.operations.ReplaceTableAsOperation;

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
