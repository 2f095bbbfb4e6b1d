package metastore.flink;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;

/** Loads classes before they are needed. */
final class Classes {
    private Classes() {}

    /** Returns the classes in the JARs of the class path whose files start with one of the prefixes. */
    static List<String> below(List<String> prefixes) throws IOException {
        List<String> names = new ArrayList<>();
        for (String path : System.getProperty("java.class.path").split(":")) {
            if (path.endsWith(".jar")) {
                try (JarFile jar = new JarFile(path)) {
                    jar.stream().map(JarEntry::getName)
                            .filter(file -> file.endsWith(".class") && prefixes.stream().anyMatch(file::startsWith))
                            .forEach(file -> names.add(file.substring(0, file.lastIndexOf('.')).replace('/', '.')));
                }
            }
        }
        return names;
    }

    /** Runs none of the class's code. Returns false if it needs an optional library, such as Hadoop. */
    static boolean load(String name) {
        try {
            // Reflection makes the JVM link and verify it.
            Class.forName(name, false, Classes.class.getClassLoader()).getFields();
            return true;
        } catch (ClassNotFoundException | LinkageError e) {
            return false;
        }
    }
}
