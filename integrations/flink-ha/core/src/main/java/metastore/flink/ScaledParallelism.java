package metastore.flink;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.IntConsumer;
import org.apache.flink.configuration.Configuration;

/**
 * Starts the operators of a deployment's job with the parallelism to which its previous job was scaled.
 *
 * <p>Flink's own overrides would also change an operator that the new program has fixed at 1, and would replace a forward
 * connection to a new operator with one that reorders records.
 */
final class ScaledParallelism {
    private final Map<String, String> scaled;
    private final Map<String, Operator> operators = new HashMap<>();
    /** For each operator, all that forward connections join with it. */
    private final Map<String, Set<String>> groups = new HashMap<>();

    ScaledParallelism(Configuration cluster) {
        scaled = cluster.get(Settings.PARALLELISM);
    }

    boolean isWanted() {
        return !scaled.isEmpty();
    }

    /** Adds an operator or a chain, by the id that its vertex has. A maximum below 1 is not set. */
    void add(String id, int parallelism, boolean isOwn, int maximum, IntConsumer setter) {
        int most = isOwn && parallelism == 1 ? 1 : maximum > 0 ? maximum : Integer.MAX_VALUE;
        // The node takes an operator that starts at 1 by its own setting for a fixed one.
        operators.put(id, new Operator(isOwn ? 2 : 1, most, setter));
        groups.put(id, new LinkedHashSet<>(List.of(id)));
    }

    /** Records a forward connection between two operators that were added. */
    void join(String one, String other) {
        Set<String> group = groups.get(one);
        for (String member : new ArrayList<>(groups.get(other))) {
            group.add(member);
            groups.put(member, group);
        }
    }

    void apply() {
        for (Set<String> group : new LinkedHashSet<>(groups.values())) {
            int wanted = 0;
            int least = 1;
            int most = Integer.MAX_VALUE;
            for (String member : group) {
                wanted = Math.max(wanted, Integer.parseInt(scaled.getOrDefault(member, "0")));
                least = Math.max(least, operators.get(member).least);
                most = Math.min(most, operators.get(member).most);
            }
            int parallelism = Math.min(Math.max(wanted, least), most);
            if (wanted > 0) {
                group.forEach(member -> operators.get(member).setter.accept(parallelism));
            }
        }
    }

    private static final class Operator {
        private final int least;
        private final int most;
        private final IntConsumer setter;

        Operator(int least, int most, IntConsumer setter) {
            this.least = least;
            this.most = most;
            this.setter = setter;
        }
    }
}
