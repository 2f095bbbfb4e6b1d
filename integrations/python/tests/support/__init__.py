"""Clusters, proxies and checks that the tests share."""
