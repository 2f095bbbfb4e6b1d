package metastore.launch;

/**
 * Calls main() without reflection, whose first use adds a quarter to the start of Java 18 or later.
 *
 * <p>This is a template. The node replaces the two classes below with the program's class. It also moves this class
 * into the program's package, so that neither that class nor its main() has to be public.
 */
public final class Caller {
    private Caller() {}

    /** The arguments are null for a main() without a parameter. */
    public static void call(boolean isStatic, String[] arguments) {
        if (isStatic && arguments != null) {
            StaticProgram.main(arguments);
        } else if (isStatic) {
            StaticProgram.main();
        } else if (arguments != null) {
            new InstanceProgram().main(arguments);
        } else {
            new InstanceProgram().main();
        }
    }
}

final class StaticProgram {
    static void main(String[] arguments) {}

    static void main() {}
}

final class InstanceProgram {
    void main(String[] arguments) {}

    void main() {}
}
