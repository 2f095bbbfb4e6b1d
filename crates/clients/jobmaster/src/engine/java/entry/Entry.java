package metastore.launch;

import java.io.PrintStream;
import java.lang.reflect.Constructor;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Arrays;

/**
 * Calls a job's main() as the {@code java} launcher does, and ends the JVM if main() throws. The launcher would wait
 * for the program's other threads. The first argument is the program's class, and the others are its arguments.
 *
 * <p>Every job's start pays for this class, so it uses no lambda and no method handle. After a change, run these
 * commands in this directory, with JDK 25:
 *
 * <pre>
 * javac --release 8 -g:source Entry.java Caller.java Exit.java
 * rm *Program.class
 * </pre>
 */
public final class Entry {
    private Entry() {}

    public static void main(String[] words) throws Throwable {
        // The program may replace it.
        PrintStream stderr = System.err;
        try {
            restoreProperties(words);
            call(load(words[0]), Arrays.copyOfRange(words, 1, words.length));
        } catch (Throwable thrown) {
            try {
                Exit.afterThisThread(thrown, stderr);
            } catch (Throwable noMemoryOrThread) {
                try {
                    stderr.print("Exception in thread \"main\" ");
                    thrown.printStackTrace(stderr);
                } finally {
                    Runtime.getRuntime().halt(1);
                }
            }
            // The JVM passes it to the program's handler, or prints it.
            throw thrown;
        }
    }

    /** Gives the properties that describe the command line the values that they have without this class. */
    private static void restoreProperties(String[] words) {
        try {
            String jar = System.clearProperty("metastore.launch.jar");
            StringBuilder command = new StringBuilder(jar == null ? words[0] : jar);
            for (int index = 1; index < words.length; index++) {
                command.append(' ').append(words[index]);
            }
            System.setProperty("sun.java.command", command.toString());

            String classPath = System.clearProperty("metastore.launch.class-path");
            if (classPath == null) {
                // It starts with entry.jar, or is launcher.jar alone.
                classPath = System.getProperty("java.class.path");
                classPath = classPath.substring(classPath.indexOf(':') + 1);
            }
            System.setProperty("java.class.path", classPath);
        } catch (RuntimeException denied) {
            // The run has a security manager.
        }
    }

    private static Class<?> load(String name) {
        try {
            return Class.forName(name.replace('/', '.'), false, ClassLoader.getSystemClassLoader());
        } catch (ClassNotFoundException | LinkageError error) {
            throw reject("Could not find or load main class " + name + "\nCaused by: " + error);
        }
    }

    private static void call(Class<?> program, String[] arguments) throws Throwable {
        Method main = findMain(program);
        // An inherited main() would initialize only the class that declares it.
        Class.forName(program.getName(), true, ClassLoader.getSystemClassLoader());
        if (canCallDirectly(program, main)) {
            Caller.call(Modifier.isStatic(main.getModifiers()), main.getParameterCount() == 0 ? null : arguments);
        } else if (canCallFromHere(program, main)) {
            StaticProgram.main(arguments);
        } else {
            callByReflection(program, main, arguments);
        }
    }

    private static boolean canCallDirectly(Class<?> program, Method main) {
        try {
            return main.getDeclaringClass() == program && !program.isInterface()
                    && program.getClassLoader() == Caller.class.getClassLoader();
        } catch (RuntimeException | LinkageError notInPackage) {
            // The program's package is signed, sealed or in a module.
            return false;
        }
    }

    /** A public main() of a public class needs no caller in its package. The node replaces StaticProgram here too. */
    private static boolean canCallFromHere(Class<?> program, Method main) {
        try {
            return Modifier.isPublic(main.getModifiers()) && Modifier.isStatic(main.getModifiers())
                    && main.getParameterCount() == 1 && !program.isInterface() && program == StaticProgram.class;
        } catch (LinkageError notPublic) {
            return false;
        }
    }

    private static void callByReflection(Class<?> program, Method main, String[] arguments) throws Throwable {
        if (!Modifier.isPublic(main.getModifiers() & main.getDeclaringClass().getModifiers())) {
            main.setAccessible(true);
        }
        try {
            Object instance = null;
            if (!Modifier.isStatic(main.getModifiers())) {
                Constructor<?> constructor = program.getDeclaredConstructor();
                constructor.setAccessible(true);
                instance = constructor.newInstance();
            }
            main.invoke(instance, main.getParameterCount() == 0 ? new Object[0] : new Object[] {arguments});
        } catch (ReflectiveOperationException error) {
            throw error instanceof InvocationTargetException ? error.getCause() : error;
        }
    }

    private static Method findMain(Class<?> program) {
        Method main = findMain(program, String[].class);
        if (main != null && Modifier.isPublic(main.getModifiers()) && Modifier.isStatic(main.getModifiers())) {
            return main;
        }
        // From Java 21 on, at first as a preview, main() need not be public or static, or have a parameter.
        String version = System.getProperty("java.specification.version");
        if (!version.startsWith("1.") && Integer.parseInt(version) >= 21) {
            main = main == null ? findMain(program, new Class<?>[0]) : main;
            if (main != null) {
                return main;
            }
        }
        throw reject("class " + program.getName() + " has no method public static void main(String[] args)");
    }

    /** Returns the declared or inherited main() with these parameters, or null if the launcher would call none. */
    private static Method findMain(Class<?> program, Class<?>... parameters) {
        Method main = null;
        try {
            main = program.getMethod("main", parameters);
        } catch (NoSuchMethodException notPublic) {
            for (Class<?> type = program; main == null && type != null; type = type.getSuperclass()) {
                try {
                    main = type.getDeclaredMethod("main", parameters);
                } catch (NoSuchMethodException notDeclared) {
                    // A superclass may declare it.
                }
            }
        }
        boolean isValid = main != null && main.getReturnType() == void.class && !Modifier.isPrivate(main.getModifiers());
        return isValid ? main : null;
    }

    /** Exits as the launcher does if it cannot call main(). */
    private static Error reject(String reason) {
        System.err.println("Error: " + reason);
        System.exit(1);
        return new Error(reason);
    }
}
