package metastore.flink.sql;

import java.util.Map;
import java.util.function.BiConsumer;
import java.util.function.UnaryOperator;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import metastore.flink.sql.Statement.Kind;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.SqlParserException;
import org.apache.flink.table.api.internal.TableEnvironmentImpl;
import org.apache.flink.table.delegation.Parser;
import org.apache.flink.table.operations.Operation;
import org.apache.flink.table.operations.command.ResetOperation;
import org.apache.flink.table.operations.command.SetOperation;

/** Checks statements with Flink's parser before any runs, and reads SET and RESET. */
final class Syntax implements BiConsumer<Statement, Map<String, String>> {
    /** Flink's parser lacks this form, which scripts have always been able to use. */
    private static final Pattern UNQUOTED_VALUE = Pattern.compile("(?i)(\\s*SET\\s+'[^']*'\\s*=\\s*)([^\\s']+);");

    private final Map<String, String> run;
    private final UnaryOperator<String> secrets;
    private final Parser parser;

    Syntax(Map<String, String> run) {
        this.run = run;
        secrets = Placeholders.secrets(run);
        Configuration configuration = Configuration.fromMap(Map.of("table.sql-dialect", "default"));
        parser = TableEnvironmentImpl.create(configuration).getParser();
    }

    @Override
    public void accept(Statement statement, Map<String, String> settings) {
        String resolved = statement.resolved(secrets);
        String dialect = settings.getOrDefault("table.sql-dialect", run.getOrDefault("table.sql-dialect", "default"));
        try {
            if (statement.kind() == Kind.SETTING) {
                Matcher unquoted = UNQUOTED_VALUE.matcher(resolved);
                apply(parser.parse(unquoted.matches() ? unquoted.replaceFirst("$1'$2'") : resolved).get(0), settings);
            } else if (dialect.equalsIgnoreCase("default")) {
                parser.parse(statement.text());
            }
        } catch (SqlParserException e) {
            throw new ScriptException(statement.line, String.valueOf(e.getMessage()).lines().findFirst().orElse(""));
        } catch (RuntimeException e) {
            // Any other statement may fail here only because this environment has none of the script's tables.
            if (statement.kind() == Kind.SETTING) {
                throw new ScriptException(statement.line, e);
            }
        }
    }

    private static void apply(Operation operation, Map<String, String> settings) {
        if (operation instanceof SetOperation) {
            SetOperation set = (SetOperation) operation;
            set.getKey().ifPresent(key -> settings.put(key.trim(), set.getValue().orElseThrow().trim()));
        } else {
            ((ResetOperation) operation).getKey().ifPresentOrElse(key -> settings.remove(key.trim()), settings::clear);
        }
    }
}
