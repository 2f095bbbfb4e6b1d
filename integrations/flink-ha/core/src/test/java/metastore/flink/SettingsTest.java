package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.GlobalConfiguration;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

class SettingsTest {
    @ParameterizedTest
    @ValueSource(strings = {
        "a:2379,[::1]:1", "a, http://[::1]:1/", "a;[::1]:1", "a:2379 [::1]:1", "[a, '[::1]:1']", "\"a:2379,[::1]:1,\"",
        "\n  - a:2379\n  - '[::1]:1'",
    })
    void endpointsAreReadAsPeopleWriteThem(String value, @TempDir Path conf) throws Exception {
        Files.writeString(conf.resolve("config.yaml"), Settings.ENDPOINTS.key() + ": " + value + "\n");
        Settings settings = new Settings(GlobalConfiguration.loadConfiguration(conf.toString()));
        assertThat(settings.endpoints).hasToString("[http://a:2379, http://[::1]:1]");
        assertThat(settings.keys.leader()).isEqualTo("/flink-leader/default");
    }

    @ParameterizedTest
    @CsvSource(delimiter = '|', value = {
        "metastore.endpoints | '' | set it to the client addresses",
        "metastore.endpoints | a:port | found a:port",
        "metastore.endpoints | a:99999 | found a:99999",
        "metastore.endpoints | a:1/v3 | found a:1/v3",
        "metastore.endpoints | unix:///run/a | found unix:///run/a",
        "metastore.endpoints | http://u:s3cret@a | an address with a user name",
        "metastore.lease | 8 | found 8 ms",
        "metastore.lease | 2500 ms | whole seconds",
        "metastore.user | flink | password-file",
        "metastore.tls.cert-file | /a | tls.key-file",
        "cluster-id | /flink/prices | is invalid",
        "cluster-id | / | is invalid",
    })
    void anInvalidValueNamesItsKey(String key, String value, String reason) {
        Configuration configuration = Configuration.fromMap(Map.of(Settings.ENDPOINTS.key(), "a"));
        configuration.setString("high-availability." + key, value);
        assertThatThrownBy(() -> new Settings(configuration)).hasMessageStartingWith("high-availability." + key + ": ")
                .hasMessageContaining(reason).hasMessageNotContaining("s3cret");
    }

    @Test
    void theJarOfAnotherFlinkIsRejected() {
        String jar = "/opt/flink/lib/metastore-flink-ha-2.1.jar";
        MetastoreHaServicesFactory.checkVersion(jar, "2.1.3");
        MetastoreHaServicesFactory.checkVersion(jar, "2.1-SNAPSHOT");
        assertThatThrownBy(() -> MetastoreHaServicesFactory.checkVersion(jar, "2.10.1"))
                .hasMessageContaining("install.sh");
    }
}
