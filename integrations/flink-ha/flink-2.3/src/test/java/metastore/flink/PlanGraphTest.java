package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.Map;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;
import org.apache.flink.streaming.api.graph.StreamGraph;
import org.apache.flink.util.InstantiationUtil;
import org.junit.jupiter.api.Test;

class PlanGraphTest {
    private final StreamGraph plan = keyedProgram();

    @Test
    void aPlanThatWasReadCanBeRecovered() throws Exception {
        assertThat(PlanGraph.of(plan).slots()).isEqualTo(3);
        assertReadableWithoutTheProgram();
    }

    @Test
    void aPlanThatWasScaledCanBeRecovered() throws Exception {
        PlanMarks.addTo(plan, Configuration.fromMap(Map.of(
                Settings.EPOCH.key(), "1", Settings.PARALLELISM.key(), "other:2", "jobmanager.scheduler", "adaptive")));
        assertReadableWithoutTheProgram();
    }

    @Test
    void asynchronousStateIsRecognized() {
        StreamExecutionEnvironment program = new StreamExecutionEnvironment();
        program.fromSequence(1, 9).keyBy(number -> number % 2, Types.LONG).enableAsyncState().reduce(Long::sum).print();
        assertThat(PlanGraph.of(program.getStreamGraph()).hasAsyncState).isTrue();
        assertThat(PlanGraph.of(plan).hasAsyncState).isFalse();
    }

    private void assertReadableWithoutTheProgram() throws Exception {
        ClassLoader withoutProgram = new ClassLoader(getClass().getClassLoader()) {
            @Override
            public Class<?> loadClass(String name) throws ClassNotFoundException {
                if (name.equals(PlanGraphTest.class.getName())) {
                    throw new ClassNotFoundException(name);
                }
                return super.loadClass(name);
            }
        };
        assertThat(InstantiationUtil.clone(plan, withoutProgram).getSinkIDs()).isEqualTo(plan.getSinkIDs());
    }

    private static StreamGraph keyedProgram() {
        StreamExecutionEnvironment program = new StreamExecutionEnvironment().setParallelism(3);
        program.fromSequence(1, 9).keyBy(number -> number % 2, Types.LONG).reduce(Long::sum).sinkTo(new DiscardingSink<>());
        return program.getStreamGraph();
    }
}
