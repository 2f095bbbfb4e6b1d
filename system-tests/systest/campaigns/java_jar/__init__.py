"""Compares programs under `java -jar` and as jobs."""
