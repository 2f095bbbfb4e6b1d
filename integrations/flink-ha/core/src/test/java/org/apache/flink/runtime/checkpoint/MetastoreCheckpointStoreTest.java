package org.apache.flink.runtime.checkpoint;

import java.util.concurrent.Executor;
import metastore.flink.Leader;
import org.junit.jupiter.api.extension.RegisterExtension;

/** In Flink's package, because the base class is not public. */
class MetastoreCheckpointStoreTest extends CompletedCheckpointStoreTest {
    @RegisterExtension final Leader leader = new Leader();

    @Override
    protected CompletedCheckpointStore createRecoveredCompletedCheckpointStore(int retained, Executor executor)
            throws Exception {
        return leader.checkpoints(retained, executor);
    }
}
