package metastore.flink;

import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.StatementSet;
import org.apache.flink.table.api.TableEnvironment;

/**
 * The entry class of a submitted SQL script, which is the resource {@code job.sql} of the job's JAR. A run has one job,
 * so all INSERT statements form one statement set.
 */
public final class SqlScript {
    private static final Pattern SET =
            Pattern.compile("(?is)SET\\s+(?:'([^']*)'|([^\\s=']+))\\s*=\\s*(?:'((?:[^']|'')*+)'|([^\\s']+))");
    private static final Pattern SET_START =
            Pattern.compile("(?is)^(EXECUTE\\s+STATEMENT\\s+SET\\s+BEGIN|EXECUTE(?=\\s+INSERT))\\s+");

    private SqlScript() {
    }

    /** Runs the script. */
    public static void main(String[] args) throws IOException {
        if (args.length > 0) {
            throw new IllegalArgumentException("a SQL script takes no arguments");
        }
        try (InputStream content = Thread.currentThread().getContextClassLoader().getResourceAsStream("job.sql")) {
            run(Statement.split(new String(content.readAllBytes(), StandardCharsets.UTF_8)));
        }
    }

    private static void run(List<Statement> statements) {
        // The runtime mode cannot change later.
        Configuration configuration = new Configuration();
        statements.stream().map(it -> SET.matcher(it.text)).filter(Matcher::matches).forEach(it -> set(configuration, it));
        TableEnvironment tables = TableEnvironment.create(configuration);
        StatementSet inserts = tables.createStatementSet();
        boolean hasInserts = false;
        for (Statement statement : statements) {
            String text = SET_START.matcher(statement.text).replaceFirst("");
            Matcher setting = SET.matcher(text);
            try {
                if (setting.matches()) {
                    set(tables.getConfig().getConfiguration(), setting);
                } else if (text.matches("(?is)INSERT\\b.*")) {
                    inserts.addInsertSql(text);
                    hasInserts = true;
                } else if (text.matches("(?is)(SELECT|WITH|VALUES|TABLE)\\b.*")) {
                    throw new IllegalArgumentException("a query needs a sink: use INSERT INTO, for example a print table");
                } else if (!text.matches("(?is)BEGIN\\s+STATEMENT\\s+SET|END")) {
                    tables.executeSql(text);
                }
            } catch (RuntimeException e) {
                throw new IllegalArgumentException("the statement in line " + statement.line + " has failed", e);
            }
        }
        if (hasInserts) {
            inserts.execute();
        }
    }

    private static void set(Configuration configuration, Matcher setting) {
        configuration.setString(setting.group(1) == null ? setting.group(2) : setting.group(1),
                setting.group(3) == null ? setting.group(4) : setting.group(3).replace("''", "'"));
    }
}
