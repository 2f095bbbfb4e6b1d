package app;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.PrintStream;
import java.util.jar.Manifest;

/** The programs that the tests of the entry class run. Each argument is an action. */
public class Mains {
    public static void main(String[] actions) throws Exception {
        Thread main = Thread.currentThread();
        for (String action : actions) {
            switch (action) {
                case "show":
                    show();
                    break;
                case "thread":
                    startThread(120_000, 9);
                    break;
                case "serve":
                    startThread(200, 7);
                    break;
                case "handler":
                    Thread.setDefaultUncaughtExceptionHandler(Mains::handle);
                    break;
                case "own-handler":
                    main.setUncaughtExceptionHandler(Mains::handle);
                    break;
                case "redirect":
                    System.setErr(new PrintStream(new ByteArrayOutputStream()));
                    break;
                case "hook":
                    Runtime.getRuntime().addShutdownHook(new Thread(() -> {
                        join(main, 0);
                        System.out.println("hook");
                    }));
                    break;
                default:
                    String message = action.equals("exit") ? "exit" : "outer";
                    Exception thrown = new IllegalStateException(message, new IOException("inner"));
                    thrown.addSuppressed(new Exception("suppressed"));
                    throw thrown;
            }
        }
    }

    static void show() throws IOException {
        for (String name : new java.util.TreeSet<>(System.getProperties().stringPropertyNames())) {
            System.out.println(name + "=" + System.getProperty(name));
        }
        Manifest first = new Manifest(Mains.class.getResourceAsStream("/META-INF/MANIFEST.MF"));
        System.out.println(first.getMainAttributes().getValue("Implementation-Version"));
        System.out.println(Mains.class.getPackage().getImplementationVersion());
        System.out.println(Thread.currentThread().getName() + " " + Thread.getDefaultUncaughtExceptionHandler());
    }

    static void handle(Thread thread, Throwable thrown) {
        System.out.println("handled " + thrown.getMessage());
        if (thrown.getMessage().equals("exit")) {
            System.exit(5);
        }
    }

    /** Starts a thread that is no daemon, and that exits later. */
    static void startThread(long delayMs, int code) {
        new Thread(() -> {
            join(Thread.currentThread(), delayMs);
            System.exit(code);
        }).start();
    }

    static void join(Thread thread, long timeoutMs) {
        try {
            thread.join(timeoutMs);
        } catch (InterruptedException error) {
            throw new AssertionError(error);
        }
    }
}

class Hidden {
    public static void main(String... actions) throws Exception {
        Mains.main(actions);
    }
}

class Child extends Hidden {
    static {
        System.out.println("initialized");
    }
}

class Broken {
    static {
        if (!System.getProperty("sun.java.command").endsWith("show")) {
            Mains.startThread(120_000, 9);
        }
        Integer.parseInt("x");
    }

    public static void main(String[] actions) {}
}

class Instance {
    void main(String[] actions) {
        System.out.println("instance");
    }
}

class Bare {
    void main() {
        System.out.println("bare");
    }
}

class NoMain {}
