package metastore.flink;

import java.util.ArrayList;
import java.util.List;

/** One statement of a SQL script, without its comments and its semicolon. */
final class Statement {
    final String text;
    /** The line of the script in which it starts. */
    final int line;

    private Statement(String text, int line) {
        this.text = text;
        this.line = line;
    }

    /** Splits a script at the semicolons outside of quotes and comments. Hints are kept. */
    static List<Statement> split(String script) {
        List<Statement> statements = new ArrayList<>();
        StringBuilder text = new StringBuilder();
        int line = 1;
        int startLine = 1;
        for (int at = 0; at < script.length();) {
            int end = endOfToken(script, at, line);
            String token = script.substring(at, end);
            boolean isComment = token.startsWith("--") || token.startsWith("/*") && !token.startsWith("/*+");
            if (token.equals(";")) {
                add(statements, text, startLine);
            } else if (text.length() > 0) {
                text.append(isComment ? " " + token.replaceAll("[^\n]", "") : token);
            } else if (!isComment && !token.isBlank()) {
                text.append(token);
                startLine = line;
            }
            line += (int) token.chars().filter(it -> it == '\n').count();
            at = end;
        }
        add(statements, text, startLine);
        return statements;
    }

    private static void add(List<Statement> statements, StringBuilder text, int line) {
        if (text.length() > 0) {
            statements.add(new Statement(text.toString().strip(), line));
        }
        text.setLength(0);
    }

    /** A doubled quote needs no case of its own: it ends one token and starts the next. */
    private static int endOfToken(String script, int at, int line) {
        if (script.startsWith("--", at)) {
            int end = script.indexOf('\n', at);
            return end < 0 ? script.length() : end;
        }
        for (String[] pair : new String[][] {{"/*", "*/"}, {"'", "'"}, {"`", "`"}, {"\"", "\""}}) {
            if (script.startsWith(pair[0], at)) {
                int end = script.indexOf(pair[1], at + pair[0].length());
                if (end < 0) {
                    throw new IllegalArgumentException("the " + pair[0] + " in line " + line + " is not closed");
                }
                return end + pair[1].length();
            }
        }
        return at + 1;
    }
}
