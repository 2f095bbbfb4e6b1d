package metastore.flink.sql;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.StreamTokenizer;
import java.io.StringReader;
import java.util.Map;
import org.junit.jupiter.api.Test;

class StatementTest {
    private static final String VALUE = "it's \"a\" \\n $1\n${secret:a}";

    private static String resolved(String statement) {
        return Splitter.split(statement).get(0).resolved(Map.of("a", VALUE)::get);
    }

    @Test
    void onlyASemicolonBetweenStatementsSplits() {
        String script =
                "-- it's;\n;a ';' `;` /*+ ';' */ // it's;\n;/* ;\n */ EXPLAIN STATEMENT SET BEGIN b END; END; HELP; c\n;EXIT;d";
        assertThat(Splitter.split(script)).extracting(statement -> statement.line + " " + statement.text().strip())
                .containsExactly("2 a ';' `;` /*+ ';' */;", "4 EXPLAIN STATEMENT SET BEGIN b END; END;", "4 c;");
    }

    @Test
    void aUrlIsNoComment() {
        assertThat(Splitter.split("SET a=file:///b; c")).extracting(Statement::text).containsExactly("SET a=file:///b;", "c;");
    }

    @Test
    void aValueCannotEndItsQuotes() throws Exception {
        assertThat(resolved("('k' = 'x ${secret:a}')")).isEqualTo("('k' = 'x " + VALUE.replace("'", "''") + "');");
        for (String quote : new String[] {"\"", "''"}) {
            String literal = resolved("'sasl.jaas.config' = 'p=" + quote + "${secret:a}" + quote + "'");
            String line = literal.substring(literal.indexOf("p="), literal.length() - 2).replace("''", "'");
            // Kafka and the JDK read a JAAS line with this class.
            StreamTokenizer tokens = new StreamTokenizer(new StringReader(line));
            tokens.nextToken();
            tokens.nextToken();
            tokens.nextToken();
            assertThat(tokens.sval).isEqualTo(VALUE);
        }
    }

    @Test
    void aReferenceThatIsNotResolvedIsRejected() {
        String[] statements = {"SELECT '${secret:a}'", "SET k = ${secret:a}", "`${secret:a}`", "'k' = '${secret:b}'",
            "SET 'execution.checkpointing.dir' = 's3://${secret:a}'"};
        for (String statement : statements) {
            assertThatThrownBy(() -> resolved("\n" + statement)).hasMessageStartingWith("line 2: ");
        }
    }
}
