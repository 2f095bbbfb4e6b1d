package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import org.junit.jupiter.api.Test;

class StatementTest {
    @Test
    void semicolonsInQuotesAndCommentsDoNotSplit() {
        String script = "-- it's; first\n/* a;\nb */ SET 'a' = 'x;''y';;\n\nINSERT /*+ H(';') */ INTO `t;` -- c;\nVALUES (1)";
        assertThat(Statement.split(script)).map(it -> it.line + ":" + it.text)
                .containsExactly("3:SET 'a' = 'x;''y'", "5:INSERT /*+ H(';') */ INTO `t;`  \nVALUES (1)");
    }

    @Test
    void anOpenQuoteNamesItsLine() {
        assertThatThrownBy(() -> Statement.split("SELECT 1;\nSELECT 'a;")).hasMessage("the ' in line 2 is not closed");
    }
}
