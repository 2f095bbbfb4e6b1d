package org.apache.flink.fake;

import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;

/** Prints what `ps` shows of it, the system property `option`, and each argument in hexadecimal. */
public class Echo {
    public static void main(String[] args) throws Exception {
        System.out.println("ps " + Files.readString(Path.of("/proc/self/cmdline")).replace('\0', ' '));
        System.out.println("option " + System.getProperty("option"));
        for (String argument : args) {
            StringBuilder line = new StringBuilder("argument ");
            for (byte unit : argument.getBytes(StandardCharsets.UTF_8)) {
                line.append(Character.forDigit(unit >> 4 & 15, 16)).append(Character.forDigit(unit & 15, 16));
            }
            System.out.println(line);
        }
    }
}
