"""Runs Flink applications on nodes in network namespaces, under faults."""
