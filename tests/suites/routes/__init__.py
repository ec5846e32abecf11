"""A request must have the same effects whichever route it takes through a node or a cluster.

`servers` starts the nodes for each route. `probe` sends cases and records all that a user can observe of them.
`sections` compares the records: those of the matrix's cases and of `sessions` with the single-shard node's, and those
of `cases/` with Redis's and Valkey's.
"""
