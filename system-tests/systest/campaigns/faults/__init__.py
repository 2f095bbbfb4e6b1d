"""Compares etcd and Metastore under the same faults."""
