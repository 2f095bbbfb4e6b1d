import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.flink.table.functions.ScalarFunction;

/** Returns a number once the file {@code path} exists. It creates {@code path.reached} first. */
public class Gate extends ScalarFunction {
    private static final long serialVersionUID = 1;

    public Long eval(Long number, String path) throws Exception {
        Files.writeString(Path.of(path + ".reached"), "");
        for (int tries = 0; tries < 6000 && !Files.exists(Path.of(path)); tries++) {
            Thread.sleep(100);
        }
        return number;
    }

    @Override
    public boolean isDeterministic() {
        return false;
    }
}
