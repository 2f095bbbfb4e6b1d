package org.apache.flink.runtime.checkpoint;

import metastore.flink.Leader;
import org.junit.jupiter.api.extension.RegisterExtension;

/** In Flink's package, because the base class is not public. */
class MetastoreIdCounterTest extends CheckpointIDCounterTestBase {
    @RegisterExtension final Leader leader = new Leader();

    @Override
    protected CheckpointIDCounter createCheckpointIdCounter() throws Exception {
        return leader.counter();
    }
}
