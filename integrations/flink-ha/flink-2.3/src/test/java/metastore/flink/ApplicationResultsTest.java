package metastore.flink;

import java.io.IOException;
import org.apache.flink.runtime.highavailability.ApplicationResultStore;
import org.apache.flink.runtime.highavailability.ApplicationResultStoreContractTest;
import org.junit.jupiter.api.extension.RegisterExtension;

class ApplicationResultsTest implements ApplicationResultStoreContractTest {
    @RegisterExtension final Leader leader = new Leader();

    @Override
    public ApplicationResultStore createApplicationResultStore() throws IOException {
        return leader.keepingResults(Services::getApplicationResultStore);
    }
}
