package metastore.flink.sql;

/** The rejection or the failure of a statement. */
final class ScriptException extends RuntimeException {
    private static final long serialVersionUID = 1;

    ScriptException(int line, String reason) {
        super("line " + line + ": " + reason);
    }

    ScriptException(int line, Throwable cause) {
        super("the statement in line " + line + " has failed", cause);
    }
}
