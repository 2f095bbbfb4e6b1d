"""Starts and drives what the campaigns and the benchmarks share. It imports neither."""
