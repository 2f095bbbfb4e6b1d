import java.io.File;
import java.io.PrintStream;
import java.util.ArrayList;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.jar.Attributes;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;
import java.util.zip.CRC32;
import java.util.zip.ZipFile;

/** Prints one line for each of the files 0.jar, 1.jar, ... in a directory: what the JVM reads in it, or "rejected". */
public class JarOracle {
    public static void main(String[] args) throws Exception {
        PrintStream out = new PrintStream(System.out, false, "UTF-8");
        for (int i = 0; new File(args[0], i + ".jar").exists(); i++) {
            try (JarFile jar = new JarFile(new File(args[0], i + ".jar"), false, ZipFile.OPEN_READ, Runtime.version())) {
                out.println(describe(jar));
            } catch (Exception | OutOfMemoryError e) {
                out.println("rejected");
            }
        }
        out.flush();
    }

    static String describe(JarFile jar) throws Exception {
        List<String> facts = new ArrayList<>();
        Attributes main = jar.getManifest().getMainAttributes();
        for (String name : List.of("Main-Class", "program-class", "Add-Opens", "Class-Path")) {
            String value = main.getValue(name);
            if (value != null) {
                facts.add(name + "=" + value.trim());
            }
        }
        for (String name : List.of("a.B", "a.B$C", "Gr\u00fcn")) {
            JarEntry entry = jar.getJarEntry(name.replace('.', '/') + ".class");
            if (entry != null && !entry.isDirectory()) {
                facts.add("class " + name);
            }
        }
        Set<String> names = new LinkedHashSet<>();
        jar.stream().forEach(entry -> names.add(entry.getName()));
        for (String name : names) {
            if (!name.matches("(?s)lib/.+\\.jar")) {
                continue;
            }
            CRC32 crc = new CRC32();
            crc.update(jar.getInputStream(jar.getEntry(name)).readAllBytes());
            facts.add(name + "#" + crc.getValue());
        }
        return String.join("|", facts).replaceAll("[^!-~\u00fc]", "");
    }
}
