package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.highavailability.JobResultStore;
import org.apache.flink.runtime.highavailability.JobResultStoreContractTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

class JobResultsTest implements JobResultStoreContractTest {
    @RegisterExtension final Leader leader = new Leader();

    @Override
    public JobResultStore createJobResultStore() throws IOException {
        return leader.keepingResults(Services::getJobResultStore);
    }

    @Test
    void anInterruptedCleanupIsRepeatedAndLeavesNoKey() throws Exception {
        Services services = leader.keepingResults(it -> it);
        Backend backend = services.backend;
        JobResultStore results = services.getJobResultStore();
        JobID job = DUMMY_JOB_RESULT_ENTRY.getJobId();
        results.createDirtyResultAsync(DUMMY_JOB_RESULT_ENTRY).get();
        results.markResultAsCleanAsync(job).get();
        // As after a crash between writing the file and deleting the key.
        backend.results(backend.keys.jobResults()).add(job, DUMMY_JOB_RESULT_ENTRY.getJobResult());
        results.markResultAsCleanAsync(job).get();
        assertThat(results.hasCleanJobResultEntryAsync(job).get()).isTrue();
        assertThat(backend.store.read(backend.keys.root()).entries).isEmpty();
    }

    @Test
    void byDefaultACleanResultIsForgotten() throws Exception {
        Configuration configuration = Replica.shared().configuration();
        JobResultStore results = leader.elect(configuration).getJobResultStore();
        results.createDirtyResultAsync(DUMMY_JOB_RESULT_ENTRY).get();
        results.markResultAsCleanAsync(DUMMY_JOB_RESULT_ENTRY.getJobId()).get();
        assertThat(results.hasJobResultEntryAsync(DUMMY_JOB_RESULT_ENTRY.getJobId()).get()).isFalse();
    }
}
