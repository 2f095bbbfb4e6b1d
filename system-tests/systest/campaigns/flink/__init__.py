"""Runs jobs on a real Flink. Each module and subpackage is one campaign."""
