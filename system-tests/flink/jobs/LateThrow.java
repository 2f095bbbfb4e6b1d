import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;

/** Submits a short job, and throws args[0] seconds later. */
public class LateThrow {
  public static void main(String[] args) throws Exception {
    StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
    env.fromSequence(1, 10).sinkTo(new DiscardingSink<Long>());
    env.executeAsync("late-throw");
    Thread.sleep(Long.parseLong(args[0]) * 1000);
    throw new IllegalStateException("late boom");
  }
}
