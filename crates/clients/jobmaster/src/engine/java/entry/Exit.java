package metastore.launch;

import java.io.File;
import java.io.IOException;
import java.io.PrintStream;
import java.util.Arrays;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.Set;

/**
 * Ends a JVM whose main() has thrown, with exit code 1. The main thread ends first, as it does under the launcher: it
 * runs the program's handler of the exception, and a shutdown hook may wait for it.
 */
final class Exit extends Thread {
    /** The time limit of the program's handler, and then that of its shutdown hooks. */
    private static final long TIMEOUT_MS = 30_000;
    /** The starts of the class names in the frames below main(). */
    private static final String[] OWN_FRAMES =
        {"metastore.launch.", "java.lang.Class", "java.lang.reflect.", "jdk.internal.reflect.", "sun.reflect."};
    /** The end of the name that the node gives to {@link Caller}. */
    private static final String CALLER_SUFFIX = "$$Caller";

    private final Thread main = currentThread();
    private final PrintStream stderr;
    /** Describes the exception, or is null if the JVM prints it to stderr. */
    private final String unreported;

    private Exit(PrintStream stderr, String unreported) {
        super("metastore-exit");
        this.stderr = stderr;
        this.unreported = unreported;
    }

    /** The caller must throw the exception on. */
    static void afterThisThread(Throwable thrown, PrintStream stderr) {
        removeOwnFrames(thrown, identitySet());
        boolean isPrinted = System.err == stderr && getDefaultUncaughtExceptionHandler() == null
                && currentThread().getUncaughtExceptionHandler() == currentThread().getThreadGroup();
        Exit exit = new Exit(stderr, isPrinted ? null : describe(thrown));
        if (!exit.isShuttingDown()) {
            tellNode();
        }
        exit.start();
    }

    /** Another thread, a handler or a shutdown hook may yet exit with 0. */
    private static void tellNode() {
        try {
            String created = System.getenv("JOB_CREATED_FILE");
            if (created != null) {
                new File(new File(created).getParent(), "main-threw").createNewFile();
            }
        } catch (IOException | SecurityException error) {
            // The exit code alone decides.
        }
    }

    @Override
    public void run() {
        awaitEnd(main);
        if (isShuttingDown()) {
            return;
        }
        try {
            if (unreported != null) {
                stderr.println(unreported);
            }
            new Thread(new Halt(), "metastore-halt").start();
        } finally {
            System.exit(1);
        }
    }

    /** Ends the JVM if its shutdown hooks exceed the time limit. */
    final class Halt implements Runnable {
        @Override
        public void run() {
            awaitEnd(Exit.this);
            Runtime.getRuntime().halt(1);
        }
    }

    /** Waits until the thread has ended, or for the time limit. */
    static void awaitEnd(Thread thread) {
        long deadline = System.nanoTime() / 1_000_000 + TIMEOUT_MS;
        for (long left = TIMEOUT_MS; left > 0 && thread.isAlive(); left = deadline - System.nanoTime() / 1_000_000) {
            try {
                thread.join(left);
            } catch (InterruptedException ignored) {
                // A program may interrupt all threads when it stops.
            }
        }
    }

    /** True if the program has called exit(), or has got a signal. That shutdown keeps its exit code and its time. */
    private boolean isShuttingDown() {
        try {
            Runtime.getRuntime().removeShutdownHook(this);
            return false;
        } catch (IllegalStateException inProgress) {
            return true;
        } catch (SecurityException denied) {
            return false;
        }
    }

    /** Returns one line with the exception and its root cause. The node finds it by its first words. */
    private static String describe(Throwable thrown) {
        Set<Throwable> visited = identitySet();
        Throwable root = thrown;
        while (root.getCause() != null && visited.add(root)) {
            root = root.getCause();
        }
        return ("main() threw " + thrown + (root == thrown ? "" : "; caused by " + root)).replace('\n', ' ');
    }

    /** Makes each stack trace of the main thread end at main(). */
    private static void removeOwnFrames(Throwable thrown, Set<Throwable> visited) {
        for (Throwable cause = thrown; cause != null && visited.add(cause); cause = cause.getCause()) {
            StackTraceElement[] frames = cause.getStackTrace();
            int kept = frames.length;
            if (kept > 0 && frames[kept - 1].getClassName().equals(Entry.class.getName())) {
                while (kept > 0 && isOwnFrame(frames[kept - 1].getClassName())) {
                    kept--;
                }
                cause.setStackTrace(Arrays.copyOf(frames, kept));
            }
            for (Throwable suppressed : cause.getSuppressed()) {
                removeOwnFrames(suppressed, visited);
            }
        }
    }

    private static boolean isOwnFrame(String type) {
        for (String start : OWN_FRAMES) {
            if (type.startsWith(start)) {
                return true;
            }
        }
        return type.endsWith(CALLER_SUFFIX);
    }

    private static Set<Throwable> identitySet() {
        return Collections.newSetFromMap(new IdentityHashMap<Throwable, Boolean>());
    }
}
