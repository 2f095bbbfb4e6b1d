"""Checks behaviour, and exits with a failure if a check does not hold."""
