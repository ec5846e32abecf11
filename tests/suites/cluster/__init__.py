"""Cluster clients, job queues, failover and rolling upgrade on three nodes."""
