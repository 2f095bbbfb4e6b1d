import java.io.InputStream;
import java.net.URI;

/** A job that a test ends: it polls the URL in its argument until the response is an exit code. */
public final class Gate {
    private Gate() {}

    public static void main(String[] args) throws Exception {
        String job = System.getenv("JOB_ID");
        System.out.println("gate is closed for " + job);
        System.err.println("100%s on stderr");
        while (true) {
            try (InputStream body = URI.create(args[0] + "/" + job).toURL().openStream()) {
                String code = new String(body.readAllBytes());
                if (!code.isEmpty()) {
                    System.out.println("gate is open for " + job);
                    System.exit(Integer.parseInt(code));
                }
            }
            Thread.sleep(500);
        }
    }
}
