import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;
/** main() takes args[2] milliseconds; a second after it the job writes the line args[1] to the file args[0], and ends. */
public class MarkJob {
  public static void main(String[] args) throws Exception {
    String file = args[0], line = args[1] + "\n";
    Thread.sleep(Long.parseLong(args[2]));
    StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
    env.fromSequence(1, 1).map(x -> {
      Thread.sleep(1000);
      Files.writeString(Path.of(file), line, StandardOpenOption.CREATE, StandardOpenOption.APPEND);
      return x;
    }).sinkTo(new DiscardingSink<Long>());
    env.execute(args[1]);
  }
}
