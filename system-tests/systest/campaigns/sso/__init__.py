"""Checks single sign-on through a real Dex."""
