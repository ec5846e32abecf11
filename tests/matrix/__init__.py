"""The topology matrix: every command and option, on every topology, against a real Redis.

`cases/` has the requests, and `coverage` fails if the node's command table has more than they use.
`run` plays them on each of the `topologies` through the `clients`, and compares what `observe`
collects. `known_failures.txt` lists what still differs.
"""
