import org.apache.flink.configuration.ConfigOptions;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
/** main() tells what the setting args[0] is. */
public class SettingJob {
  public static void main(String[] args) {
    var option = ConfigOptions.key(args[0]).stringType().noDefaultValue();
    throw new IllegalStateException(
        "it is " + StreamExecutionEnvironment.getExecutionEnvironment().getConfiguration().get(option));
  }
}
