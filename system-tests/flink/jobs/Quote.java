import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;

/**
 * A plain JVM job that writes what it has received to files in the directory args[0]. If args[1] is "fail", it then fails, and
 * quotes its secrets as the driver of a database would. Otherwise it keeps running.
 */
public class Quote {
  public static void main(String[] args) throws Exception {
    Map<String, String> secrets = Map.of(
        "variable", System.getenv("DB_PASSWORD"),
        "file", Files.readString(Path.of("kafka.keytab")));
    Map<String, String> inputs = Map.of(
        "argument", args[2],
        "plain-variable", System.getenv("ENDPOINT"),
        "jvm-option", System.getProperty("db.pw"),
        "local-file", Files.readString(Path.of("app.properties")));
    for (Map<String, String> received : List.of(secrets, inputs)) {
      for (Map.Entry<String, String> entry : received.entrySet()) {
        Files.writeString(Path.of(args[0], entry.getKey()), entry.getValue());
      }
    }
    if (args[1].equals("fail")) {
      throw new IllegalStateException("the login has failed with " + secrets);
    }
    Thread.sleep(Long.MAX_VALUE);
  }
}
