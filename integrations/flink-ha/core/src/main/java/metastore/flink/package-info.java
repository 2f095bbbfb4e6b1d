/**
 * Flink's high availability services on Metastore. {@link metastore.flink.MetastoreHaServicesFactory} is the entry point.
 *
 * <p>The JobManagers of a cluster compete for one leader key under a lease ({@code Election}). The winner has a
 * {@code Term}, and every write is a transaction that compares the key. The store holds addresses, counters and
 * pointers ({@code Keys}); the objects are files in {@code high-availability.storageDir}.
 */
package metastore.flink;
