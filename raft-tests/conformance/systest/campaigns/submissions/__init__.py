"""Checks that acknowledged runs survive lost hosts, restarts behind a load balancer, and an upgrade."""
