"""The topology matrix: every command and option, on every topology, against a real Redis.

`cases/` contains the requests, and `coverage` fails if they omit a command or option of the node's command table.
`run` executes them on each of the `topologies` through the `clients`, and compares what `observe` collects.
`known_failures.txt` lists the remaining differences.
"""
