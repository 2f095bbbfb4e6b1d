package metastore.flink;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.function.BooleanSupplier;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Loads classes before they are needed. */
final class Classes {
    private static final Logger LOG = LoggerFactory.getLogger(Classes.class);
    /** The packages that Flink first uses after an election. */
    private static final List<String> LEADER_CLASSES = Stream.of(
            "api/common/typeinfo", "api/java/typeutils", "client/deployment", "client/program", "runtime/checkpoint",
            "runtime/deployment", "runtime/dispatcher", "runtime/executiongraph", "runtime/heartbeat", "runtime/jobgraph",
            "runtime/jobmaster", "runtime/operators/coordination", "runtime/resourcemanager", "runtime/scheduler",
            "runtime/shuffle", "runtime/source", "runtime/state/filesystem", "streaming/api/datastream",
            "streaming/api/environment", "streaming/api/graph", "streaming/api/transformations",
            "streaming/runtime/translators").map(name -> "org/apache/flink/" + name + "/").collect(Collectors.toList());

    private Classes() {}

    /** Uses the time that a JobManager waits to load the classes with which it starts a job. */
    static void loadForLeader(BooleanSupplier isWaitOver) {
        try {
            below(LEADER_CLASSES).stream().takeWhile(name -> !isWaitOver.getAsBoolean()).forEach(Classes::load);
        } catch (IOException e) {
            LOG.warn("Failed to load the classes of a leader in advance: {}", e.toString());
        }
    }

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
