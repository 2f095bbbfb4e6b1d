package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;

import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.runtime.state.hashmap.HashMapStateBackend;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.junit.jupiter.api.Test;

/** Programs for Flink 1 name their checkpoint directory through deprecated classes. */
@SuppressWarnings("deprecation")
class GraphTest {
    private final StreamExecutionEnvironment program = new StreamExecutionEnvironment().enableCheckpointing(1000);

    @Test
    void theStorageNamesTheDirectoryUnlessALegacyBackendDoes() {
        program.getCheckpointConfig().setCheckpointStorage("file:///storage");
        program.setStateBackend(new HashMapStateBackend());
        assertThat(directory()).isEqualTo("file:/storage");
        program.setStateBackend(new org.apache.flink.runtime.state.filesystem.FsStateBackend("file:///backend"));
        assertThat(directory()).isEqualTo("file:/backend");
    }

    private String directory() {
        program.fromSequence(1, 9).print();
        return Graph.of(program.getStreamGraph().getJobGraph()).checkpointing.get(CheckpointingOptions.CHECKPOINTS_DIRECTORY);
    }
}
