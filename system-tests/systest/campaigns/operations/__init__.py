"""Installs, changes, upgrades and restores clusters on hosts with systemd."""
