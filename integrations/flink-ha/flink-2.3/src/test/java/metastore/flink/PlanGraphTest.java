package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;

import java.nio.charset.StandardCharsets;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;
import org.apache.flink.streaming.api.graph.StreamGraph;
import org.apache.flink.util.InstantiationUtil;
import org.junit.jupiter.api.Test;

class PlanGraphTest {
    @Test
    void aPlanThatWasReadCanBeRecoveredWithoutTheProgramsClasses() throws Exception {
        StreamExecutionEnvironment program = new StreamExecutionEnvironment().setParallelism(3);
        program.fromSequence(1, 9).keyBy(number -> number % 2, Types.LONG).reduce(Long::sum).sinkTo(new DiscardingSink<>());
        StreamGraph plan = program.getStreamGraph();

        assertThat(PlanGraph.of(plan).slots()).isEqualTo(3);

        String stored = new String(InstantiationUtil.serializeObject(plan), StandardCharsets.ISO_8859_1);
        assertThat(stored).doesNotContain(getClass().getSimpleName());
    }
}
