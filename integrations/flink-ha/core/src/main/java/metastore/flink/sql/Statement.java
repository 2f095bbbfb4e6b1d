package metastore.flink.sql;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.function.UnaryOperator;
import java.util.stream.Collectors;

/** One statement, without its comments and its last semicolon. */
final class Statement {
    /** What a statement does, as far as its keywords tell. Flink can resolve it only after the earlier ones have run. */
    enum Kind {
        /** SET or RESET. */
        SETTING,
        /** Changes only the session, such as USE or ADD JAR. */
        SESSION,
        /** Only prints, such as SHOW or EXPLAIN. */
        REPORT,
        /** CREATE, ALTER or DROP, whose effect lasts if the catalog is not in memory. */
        DEFINITION,
        /** Starts a job that other INSERT statements can join. */
        INSERT,
        /** Starts a job of its own, such as UPDATE or EXECUTE PLAN. */
        JOB,
        /** Has any other lasting effect, such as TRUNCATE. */
        ACTION
    }

    private static final String SECRET = "${secret:";
    /** The settings that become part of names and paths, as in {@code records::secrets}. */
    private static final String SHOWN_KEYS = "'\\s*(pipeline\\.name|parallelism\\.default|state\\.(check|save)points\\.dir"
            + "|execution\\.(checkpointing\\.(savepoint-)?dir|(savepoint|state-recovery)\\.path))\\s*'";
    private static final int KEYWORDS = 6;

    /** Its position among the script's statements, from 1. */
    final int number;
    /** The line in which it starts. */
    final int line;
    private final List<Token> tokens;
    private final String keywords;

    Statement(int number, List<Token> tokens) {
        this.number = number;
        this.tokens = List.copyOf(tokens);
        line = tokens.get(0).line;
        keywords = tokens.stream().filter(token -> !token.isSpace()).limit(KEYWORDS).map(Token::upperCase)
                .collect(Collectors.joining(" "));
    }

    /** Matches a regular expression with the first words, which are in upper case and separated by single spaces. */
    boolean startsWith(String pattern) {
        return keywords.matches("(?s)(" + pattern + ")( .*)?");
    }

    /** Like {@link #startsWith}, for a statement that has no further words. */
    boolean is(String pattern) {
        return keywords.matches(pattern);
    }

    Kind kind() {
        if (startsWith("SET|RESET")) {
            return Kind.SETTING;
        } else if (startsWith("USE|ADD JAR|LOAD MODULE|UNLOAD")) {
            return Kind.SESSION;
        } else if (startsWith("SHOW|DESC|DESCRIBE|EXPLAIN")) {
            return Kind.REPORT;
        } else if (startsWith("(EXECUTE )?(INSERT|UPSERT|STATEMENT SET)|FROM")) {
            return Kind.INSERT;
        } else if (fillsNewTable()) {
            return startsWith("CREATE OR|REPLACE") ? Kind.JOB : Kind.INSERT;
        } else if (startsWith("UPDATE|EXECUTE PLAN|COMPILE AND EXECUTE")) {
            return Kind.JOB;
        }
        return startsWith("CREATE|ALTER|DROP") ? Kind.DEFINITION : Kind.ACTION;
    }

    /** True for CREATE TABLE AS and REPLACE TABLE AS. */
    boolean fillsNewTable() {
        if (!startsWith("(CREATE|CREATE OR REPLACE|REPLACE) (TEMPORARY )?TABLE")) {
            return false;
        }
        int depth = 0;
        String previous = "";
        for (Token token : tokens) {
            depth += token.text.equals("(") ? 1 : token.text.equals(")") ? -1 : 0;
            // Hive's dialect names a format with STORED AS.
            if (depth == 0 && token.upperCase().equals("AS") && !previous.equals("STORED")) {
                return true;
            }
            previous = token.isSpace() ? previous : token.upperCase();
        }
        return false;
    }

    /** True for an action that starts a job with some connectors. */
    boolean mayStartJob() {
        return startsWith("CALL|ANALYZE|DELETE");
    }

    /** True for a definition that lasts only as long as the session, in whichever catalog. */
    boolean isTemporary() {
        return startsWith("(CREATE|ALTER|DROP) (TEMPORARY|CATALOG)");
    }

    /** Returns its words in upper case, and its quoted names without the quotes. */
    List<String> words() {
        return tokens.stream().filter(token -> !token.isSpace()).map(token -> token.upperCase().replace("`", ""))
                .collect(Collectors.toList());
    }

    /** Returns the last part of the name of the table, view, function or model that it defines, changes or drops. */
    Optional<String> objectName() {
        List<String> words = words();
        int at = 1;
        while (at < words.size() && words.get(at).matches("TEMPORARY|SYSTEM")) {
            at++;
        }
        if (at >= words.size() || !words.get(at).matches("TABLE|VIEW|FUNCTION|MODEL")) {
            return Optional.empty();
        }
        do {
            at++;
        } while (at < words.size() && words.get(at).matches("IF|NOT|EXISTS"));
        while (at + 1 < words.size() && words.get(at + 1).equals(".")) {
            at += 2;
        }
        return words.stream().skip(at).findFirst();
    }

    /** Returns the text for Flink's parser, with its references to secrets. */
    String text() {
        return padded(tokens.stream().map(token -> token.text).collect(Collectors.joining()));
    }

    /** Returns the text with the values of its secrets. {@code secrets} returns null for an unknown name. */
    String resolved(UnaryOperator<String> secrets) {
        StringBuilder text = new StringBuilder();
        List<Token> before = new ArrayList<>();
        for (Token token : tokens) {
            int count = before.size();
            boolean isOptionValue = token.isString() && count >= 2 && before.get(count - 1).text.equals("=")
                    && before.get(count - 2).isString();
            if (isOptionValue && token.text.contains(SECRET) && before.get(count - 2).text.matches(SHOWN_KEYS)) {
                throw new ScriptException(token.line, "every viewer sees this setting, so it cannot refer to a secret");
            } else if (isOptionValue) {
                text.append(Placeholders.withSecrets(before.get(count - 2).text, token, secrets));
            } else {
                text.append(token.text);
                String end = text.substring(Math.max(0, text.length() - SECRET.length()));
                if (token.text.contains(SECRET) || end.equals(SECRET)) {
                    throw new ScriptException(token.line, "only the value of an option can refer to a secret, as in "
                            + "'password' = '${secret:NAME}'");
                }
            }
            if (!token.isSpace()) {
                before.add(token);
            }
        }
        return padded(text.toString());
    }

    /** With the empty lines, the positions in Flink's errors are those in the script. */
    private String padded(String text) {
        return "\n".repeat(line - 1) + text.strip() + ";";
    }
}
