"""A request must have the same effects whichever route it takes through a node.

`servers` starts one node for each route. `probe` sends cases and records all that a user can observe of them.
`sections` compares the records: those of the matrix's cases with the single-shard node's, and those of `cases/` with
Redis's and Valkey's.
"""
