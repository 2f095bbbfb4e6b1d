import java.util.concurrent.Executors;

/** Prints the size of its heap in MiB. With an argument, it exhausts the heap in a thread pool, which swallows the error. */
public class Heap {
    public static void main(String[] args) {
        System.out.print(Runtime.getRuntime().maxMemory() >> 20);
        if (args.length > 0) {
            Executors.newFixedThreadPool(1).submit(() -> new long[1 << 28]);
        }
    }
}
