/**
 * Runs a SQL script with the effect that it has in Flink's SQL client.
 *
 * <p>{@code Splitter} cuts the script into statements, and {@code Plan} orders them into steps or rejects the script, before
 * anything runs. {@link metastore.flink.sql.Runner} then executes the steps in a {@code Session}. Its
 * {@link metastore.flink.sql.Journal} knows what an earlier JobManager has done.
 */
package metastore.flink.sql;
