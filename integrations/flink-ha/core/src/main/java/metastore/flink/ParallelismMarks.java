package metastore.flink;

import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.CoreOptions;
import org.apache.flink.configuration.JobManagerOptions;
import org.apache.flink.configuration.PipelineOptions;
import org.apache.flink.runtime.jobgraph.JobEdge;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.runtime.jobgraph.JobVertex;

/**
 * Adds to the description of each operator of an application whether it has the run's parallelism or its own. The marks
 * are stored with the job. Its node reads them from the REST API, and rescales only the former kind.
 */
final class ParallelismMarks {
    private static final String FOLLOWS_RUN = " [parallelism of the run]";
    private static final String OWN = " [own parallelism]";

    private final Configuration cluster;

    ParallelismMarks(Configuration cluster) {
        this.cluster = cluster;
    }

    /** A job without marks is rescaled by an upgrade. That includes one with overrides, which Flink may apply later. */
    boolean areWanted(Configuration job) {
        return cluster.get(Settings.EPOCH) > 0
                && cluster.getOptional(JobManagerOptions.SCHEDULER).orElse(null) == JobManagerOptions.SchedulerType.Adaptive
                && cluster.get(PipelineOptions.PARALLELISM_OVERRIDES).isEmpty()
                && job.get(PipelineOptions.PARALLELISM_OVERRIDES).isEmpty();
    }

    /** A parallelism that is not configured can still differ from the run's, if main() has set another default. */
    String of(int parallelism, boolean isConfigured) {
        return isOwn(parallelism, isConfigured) ? OWN : FOLLOWS_RUN;
    }

    boolean isOwn(int parallelism, boolean isConfigured) {
        return isConfigured || parallelism != ofRun();
    }

    /** Marks a job that is being submitted, and then gives it its {@link ScaledParallelism}. */
    void addTo(JobGraph job) {
        if (!areWanted(job.getJobConfiguration())) {
            return;
        }
        for (JobVertex vertex : job.getVertices()) {
            // A vertex is configured if any operator of its chain is, so the others may follow the run.
            boolean mayBeMixed = vertex.isParallelismConfigured() && vertex.getParallelism() == ofRun()
                    && vertex.getOperatorIDs().size() > 1 && vertex.getMaxParallelism() != 1;
            String description = vertex.getOperatorPrettyName() == null ? vertex.getName() : vertex.getOperatorPrettyName();
            vertex.setOperatorPrettyName(description.stripTrailing()
                    + of(vertex.getParallelism(), vertex.isParallelismConfigured()) + (mayBeMixed ? " or" + FOLLOWS_RUN : ""));
        }
        scale(job);
    }

    private void scale(JobGraph job) {
        ScaledParallelism scaled = new ScaledParallelism(cluster);
        for (JobVertex vertex : job.getVerticesSortedTopologicallyFromSources()) {
            String id = vertex.getID().toHexString();
            boolean isOwn = isOwn(vertex.getParallelism(), vertex.isParallelismConfigured());
            scaled.add(id, vertex.getParallelism(), isOwn, vertex.getMaxParallelism(), vertex::setParallelism);
            vertex.getInputs().stream().filter(JobEdge::isForward)
                    .forEach(input -> scaled.join(input.getSource().getProducer().getID().toHexString(), id));
        }
        scaled.apply();
    }

    private int ofRun() {
        return cluster.get(CoreOptions.DEFAULT_PARALLELISM);
    }
}
