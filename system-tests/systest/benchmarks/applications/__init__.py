"""Compares applications on our nodes with ones that are started by hand."""
