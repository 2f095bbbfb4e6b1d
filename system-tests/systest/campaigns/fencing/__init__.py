"""Checks that two attempts of a job never run at once."""
