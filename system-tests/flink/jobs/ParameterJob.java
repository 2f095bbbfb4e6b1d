import java.util.Map;
import org.apache.flink.configuration.ConfigOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;

/** Streams forever from a source with the uid args[0], and publishes what main() received as the job's user configuration. */
public class ParameterJob {
  public static void main(String[] args) throws Exception {
    StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
    env.getConfig().setGlobalJobParameters(Configuration.fromMap(Map.of(
        "arguments", String.join("|", args),
        "plain", setting(env, "app.plain"),
        "hidden", setting(env, "app.password"))));
    env.fromSequence(0, Long.MAX_VALUE - 1).uid(args[0]).map(x -> {
      Thread.sleep(50);
      return x;
    }).sinkTo(new DiscardingSink<Long>());
    env.execute();
  }

  private static String setting(StreamExecutionEnvironment env, String key) {
    return env.getConfiguration().get(ConfigOptions.key(key).stringType().defaultValue(""));
  }
}
