/** A job for the console's tests. It prints its arguments, and then does what the first one says. */
public final class Chatty {
    private Chatty() {}

    public static void main(String[] args) throws InterruptedException {
        System.out.println("attempt " + System.getenv("JOB_ATTEMPT") + " got [" + String.join("|", args) + "]");
        if (args[0].equals("fail")) {
            throw new IllegalStateException(args[1]);
        }
        if (args[0].equals("flood")) {
            String mebibyte = ("x".repeat(63) + "\n").repeat(16 * 1024);
            for (int i = 0; i < 64; i++) {
                System.out.print(mebibyte);
                Thread.sleep(40);
            }
            System.out.println("end of the flood");
            return;
        }
        for (int tick = 1; tick <= 3000; tick++) {
            System.out.println("tick " + tick);
            Thread.sleep(200);
        }
    }
}
