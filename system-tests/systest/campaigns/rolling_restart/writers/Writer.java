import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** The writer on jetcd. */
public final class Writer {
    private Writer() {
    }

    public static void main(String[] args) throws InterruptedException {
        String[] endpoints = Arrays.stream(args[0].split(",")).map(address -> "http://" + address).toArray(String[]::new);
        ByteSequence key = ByteSequence.from("jetcd", StandardCharsets.UTF_8);
        try (Client client = Client.builder().endpoints(endpoints).loadBalancerPolicy("round_robin").build()) {
            while (true) {
                try {
                    client.getKVClient().put(key, key).get(10, TimeUnit.SECONDS);
                    System.out.println("ok");
                } catch (ExecutionException | TimeoutException e) {
                    System.out.println(e);
                }
                Thread.sleep(20);
            }
        }
    }
}
