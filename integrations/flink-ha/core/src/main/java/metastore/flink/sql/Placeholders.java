package metastore.flink.sql;

import java.util.Map;
import java.util.function.UnaryOperator;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Puts a schedule's due time and the values of secrets into a script. Both are in the run's configuration. */
final class Placeholders {
    private static final String PREFIX = "metastore.script.";
    private static final Pattern DUE_TIME = Pattern.compile("(\\$?)\\$\\{(date|time|timestamp)}");
    private static final Pattern SECRET = Pattern.compile("\\$\\{secret:(?:([A-Za-z0-9._-]+)})?");

    private Placeholders() {}

    /** Without a value, a placeholder is text, as it is in Flink's SQL client. */
    static String withDueTime(String script, Map<String, String> run) {
        return DUE_TIME.matcher(script).replaceAll(found -> {
            String value = run.get(PREFIX + found.group(2));
            boolean isEscaped = !found.group(1).isEmpty();
            return Matcher.quoteReplacement(value == null ? found.group() : isEscaped ? found.group().substring(1) : value);
        });
    }

    static UnaryOperator<String> secrets(Map<String, String> run) {
        return name -> run.get(PREFIX + "secret." + name);
    }

    /** Returns the string literal of an option, in which no value of a secret can end the quotes around it. */
    static String withSecrets(String key, Token literal, UnaryOperator<String> secrets) {
        return SECRET.matcher(literal.text).replaceAll(found -> {
            String value = found.group(1) == null ? null : secrets.apply(found.group(1));
            if (value == null) {
                throw new ScriptException(literal.line, "the run has no value for " + found.group()
                        + ": attach the script itself to the run, and upgrade the dispatchers");
            }
            if (key.endsWith("jaas.config'") && isQuoted(literal.text.substring(1, found.start()))) {
                value = value.replace("\\", "\\\\").replace("\"", "\\\"").replace("'", "\\'").replace("\n", "\\n")
                        .replace("\r", "\\r");
            }
            return Matcher.quoteReplacement(value.replace("'", "''"));
        });
    }

    /** True if this start of a JAAS line ends inside quotes, where a backslash escapes a character. */
    private static boolean isQuoted(String start) {
        String text = start.replace("''", "'");
        char quote = 0;
        for (int at = 0; at < text.length(); at++) {
            char character = text.charAt(at);
            if (quote == 0) {
                quote = character == '"' || character == '\'' ? character : 0;
            } else if (character == '\\') {
                at++;
            } else if (character == quote) {
                quote = 0;
            }
        }
        return quote != 0;
    }
}
