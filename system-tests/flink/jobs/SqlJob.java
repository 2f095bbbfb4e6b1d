import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.TableEnvironment;

/** Runs an INSERT from an endless source. With args[0] = "await" it waits for that job; otherwise it runs a second INSERT. */
public class SqlJob {
  public static void main(String[] args) throws Exception {
    TableEnvironment tables = TableEnvironment.create(EnvironmentSettings.inStreamingMode());
    tables.executeSql("CREATE TABLE numbers (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '1')");
    tables.executeSql("CREATE TABLE a (n INT) WITH ('connector' = 'blackhole')");
    tables.executeSql("CREATE TABLE b (n INT) WITH ('connector' = 'blackhole')");
    var first = tables.executeSql("INSERT INTO a SELECT n FROM numbers");
    if (args[0].equals("await")) {
      first.await();
    } else {
      tables.executeSql("INSERT INTO b SELECT n FROM numbers");
    }
  }
}
