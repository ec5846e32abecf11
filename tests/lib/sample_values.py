"""Real records, serialised as applications cache them.

They are the 28,000 airports of the `airportsdata` package, by Mike Borsetti, under the MIT licence.
`sample_values.py DIRECTORY` writes them in the format of `velodrome-bench capacity --values`.
"""

import functools
import json
import pathlib
import pickle
import random
import sys

import airportsdata  # type: ignore[import-not-found, unused-ignore]
import phpserialize  # type: ignore[import-not-found, import-untyped, unused-ignore]

KINDS = ("json", "php", "pickle")


@functools.cache
def values(kind: str) -> list[bytes]:
    """One value for each record, in a fixed random order."""
    records = [dict(record) for record in airportsdata.load().values()]
    random.Random(1).shuffle(records)
    if kind == "json":
        return [json.dumps(record, separators=(",", ":")).encode() for record in records]
    if kind == "php":
        return [phpserialize.dumps(record) for record in records]
    return [pickle.dumps(record, protocol=5) for record in records]


if __name__ == "__main__":
    for name in KINDS:
        pathlib.Path(sys.argv[1], name).write_bytes(b"".join(b"%d\n%s" % (len(it), it) for it in values(name)))
