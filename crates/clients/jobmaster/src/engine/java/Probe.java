/** Prints how it was launched. The tests of the command line run it. */
public class Probe {
    static boolean agent;

    public static void agentmain(String options, java.lang.instrument.Instrumentation instrumentation) {
        agent = instrumentation.isRetransformClassesSupported();
    }

    public static void main(String[] args) throws Exception {
        boolean opens = String.class.getDeclaredField("value").trySetAccessible();
        boolean exports = String.class.getModule().isExported("jdk.internal.misc", Probe.class.getModule());
        System.out.print("agent=" + agent + " opens=" + opens + " exports=" + exports);
        try {
            System.out.print(Class.forName("Probe$Boot").getClassLoader() == null ? " boot" : "");
        } catch (ClassNotFoundException expected) {
            // Only one test has a boot class path.
        }
        for (String name : args) {
            try (java.io.InputStream resource = ClassLoader.getSystemResourceAsStream(name)) {
                System.out.print(" " + name + "=" + (resource == null ? null : new String(resource.readAllBytes())));
            }
        }
    }

    /** Inherits main(). */
    public static class Child extends Probe {}

    public static class Boot {}
}
