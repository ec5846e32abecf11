"""Linearizability and durability under crashes, pauses and partitions."""
