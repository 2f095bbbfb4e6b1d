"""Checks that acknowledged runs survive lost and odd hosts, restarts behind a load balancer, and an upgrade."""
