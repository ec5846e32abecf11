"""Cluster formation from the settings of the caches that Velodrome replaces."""
