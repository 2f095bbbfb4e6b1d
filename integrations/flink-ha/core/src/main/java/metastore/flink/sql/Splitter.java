package metastore.flink.sql;

import java.util.ArrayList;
import java.util.List;
import java.util.stream.Collectors;

/** Cuts a script into statements. Flink's parser takes only one at a time, and its splitters are not in {@code lib/}. */
final class Splitter {
    private static final int MAX_STATEMENTS = 10_000;

    private Splitter() {}

    /** Returns the statements before the first QUIT, without the commands that only a terminal needs. */
    static List<Statement> split(String script) {
        List<Statement> statements = new ArrayList<>();
        List<Token> open = new ArrayList<>();
        boolean isInSet = false;
        for (List<Token> part : parts(Token.all(script))) {
            String words = part.stream().filter(token -> !token.isSpace())
                    .map(token -> token.isString() ? "'" : token.upperCase()).collect(Collectors.joining(" ", " ", " "));
            // A statement set inside a statement has semicolons of its own.
            isInSet = isInSet ? !words.matches(" END (; )?") : words.contains(" STATEMENT SET BEGIN ");
            open.addAll(part);
            if (isInSet) {
                continue;
            }
            if (open.get(open.size() - 1).text.equals(";")) {
                open.remove(open.size() - 1);
            }
            List<Token> tokens = open.stream().dropWhile(Token::isSpace).collect(Collectors.toList());
            open.clear();
            if (tokens.isEmpty()) {
                continue;
            }
            Statement statement = new Statement(statements.size() + 1, tokens);
            if (statement.is("QUIT|EXIT")) {
                return statements;
            } else if (statement.number > MAX_STATEMENTS) {
                throw new ScriptException(statement.line, "a script can have at most " + MAX_STATEMENTS + " statements");
            } else if (!statement.is("HELP|CLEAR")) {
                statements.add(statement);
            }
        }
        if (isInSet) {
            int line = open.stream().dropWhile(Token::isSpace).findFirst().orElseThrow().line;
            throw new ScriptException(line, "the statement set has no END");
        }
        return statements;
    }

    /** Cuts after each semicolon. No part is empty. */
    private static List<List<Token>> parts(List<Token> tokens) {
        List<List<Token>> parts = new ArrayList<>();
        int start = 0;
        for (int end = 1; end <= tokens.size(); end++) {
            if (end == tokens.size() || tokens.get(end - 1).text.equals(";")) {
                parts.add(tokens.subList(start, end));
                start = end;
            }
        }
        return parts;
    }
}
