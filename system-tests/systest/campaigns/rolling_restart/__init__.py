"""Compares what etcd's clients see of a rolling restart of etcd and of Metastore."""
