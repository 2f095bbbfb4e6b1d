"""Tests and measures whole clusters of real processes. Run a campaign or a benchmark with `python3 -m`."""
