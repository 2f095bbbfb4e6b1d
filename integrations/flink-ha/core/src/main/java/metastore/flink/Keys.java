package metastore.flink;

import org.apache.flink.api.common.JobID;
import org.apache.flink.configuration.HighAvailabilityOptions;

/** The keys of one Flink cluster. They are stored, so they must not change. A prefix ends with a slash. */
final class Keys {
    /** The component that serves the REST API. */
    static final String REST = "rest";

    final String cluster;

    Keys(String clusterId) {
        // ZooKeeper's convention is a path, and Flink's default is "/default".
        cluster = clusterId.trim().replaceAll("^/|/$", "");
        // The id is also the common name of the cluster's certificate.
        if (!cluster.matches("[A-Za-z0-9][A-Za-z0-9._-]{0,63}")) {
            throw Settings.invalid(HighAvailabilityOptions.HA_CLUSTER_ID,
                    "\"" + clusterId + "\" is invalid: use up to 64 letters, digits and . _ -, and start with a letter "
                            + "or a digit");
        }
    }

    /** The leader key. It is outside {@link #root}, because dispatchers and nodes read it. */
    String leader() {
        return "/flink-leader/" + cluster;
    }

    String root() {
        return "/flink-ha/" + cluster + "/";
    }

    String addresses() {
        return root() + "addresses/";
    }

    String plans() {
        return root() + "plans/";
    }

    String applications() {
        return root() + "applications/";
    }

    String jobResults() {
        return root() + "job-results/";
    }

    String applicationResults() {
        return root() + "application-results/";
    }

    /** The newest state of a deployment's application. It outlives the job, until a dispatcher has read it. */
    String state() {
        return root() + "state";
    }

    /** Releases the job of an application that is held back. */
    String start() {
        return root() + "start";
    }

    /** The TaskManagers of an application whose processes have ended, by their ids. */
    String deadTaskManagers() {
        return root() + "dead/";
    }

    /** How far an application's SQL script has run. */
    String script() {
        return root() + "script";
    }

    String job(JobID job) {
        return root() + "jobs/" + job + "/";
    }

    String checkpoints(JobID job) {
        return job(job) + "checkpoints/";
    }

    String end(JobID job) {
        return job(job) + "end";
    }

    String counter(JobID job) {
        return job(job) + "counter";
    }
}
