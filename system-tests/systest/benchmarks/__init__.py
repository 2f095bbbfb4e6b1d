"""Measures performance, and prints tables for the manual."""
