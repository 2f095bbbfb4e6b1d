package metastore.flink.sql;

import java.util.ArrayList;
import java.util.List;
import java.util.Locale;

/** A word, a quoted text, white space or any other character. A comment becomes white space. */
final class Token {
    final String text;
    final int line;

    private Token(String text, int line) {
        this.text = text;
        this.line = line;
    }

    static List<Token> all(String script) {
        List<Token> tokens = new ArrayList<>();
        int line = 1;
        for (int at = 0; at < script.length();) {
            int end = endOfComment(script, at, line);
            String text;
            if (end > at) {
                text = " " + script.substring(at, end).replaceAll("[^\n]", "");
            } else {
                end = endOfToken(script, at, line);
                text = script.substring(at, end);
            }
            tokens.add(new Token(text, line));
            line += (int) text.chars().filter(character -> character == '\n').count();
            at = end;
        }
        return tokens;
    }

    boolean isSpace() {
        return text.isBlank();
    }

    boolean isString() {
        return text.startsWith("'");
    }

    String upperCase() {
        return text.toUpperCase(Locale.ROOT);
    }

    /** Returns {@code at} if no comment starts there. A hint is no comment. */
    private static int endOfComment(String script, int at, int line) {
        // A SET can have a URL without quotes.
        char previous = at == 0 ? ' ' : script.charAt(at - 1);
        boolean isInValue = !Character.isWhitespace(previous) && ";,()'`".indexOf(previous) < 0;
        if (script.startsWith("--", at) || script.startsWith("//", at) && !isInValue) {
            int end = at;
            while (end < script.length() && "\r\n".indexOf(script.charAt(end)) < 0) {
                end++;
            }
            return end;
        }
        boolean isBlock = script.startsWith("/*", at) && !script.startsWith("/*+", at);
        return isBlock ? closing(script, at, "/*", "*/", line) : at;
    }

    private static int endOfToken(String script, int at, int line) {
        String first = script.substring(at, at + 1);
        int end = at;
        if ("'`\"".contains(first)) {
            // A doubled quote continues the text.
            while (script.startsWith(first, end)) {
                end = closing(script, end, first, first, line);
            }
            return end;
        }
        if (script.startsWith("*/", at)) {
            return at + 2;
        }
        while (end < script.length() && (Character.isLetterOrDigit(script.charAt(end)) || script.charAt(end) == '_')) {
            end++;
        }
        return Math.max(end, at + 1);
    }

    private static int closing(String script, int at, String open, String close, int line) {
        int end = script.indexOf(close, at + open.length());
        if (end < 0) {
            throw new ScriptException(line, "the " + open + " is not closed");
        }
        return end + close.length();
    }
}
