"""Packed types against what the modules of Redis have replied and saved: see `clients.record`."""

from clients.checks.migration import succeeds
from clients.checks.newer_commands import only_velodrome
from clients.record import DIRECTORY, transcript
from harness import check, equal
from node import Cluster


def dumps(node):
    client = node.client()
    return {key: client.dump(key) for key in client.scan_iter(count=1000)}


def compare_with_recordings(node):
    for path in sorted(DIRECTORY.glob("*.txt")):
        recorded = path.read_text().splitlines()
        lines = zip(transcript(node, recorded), recorded, strict=True)
        equal([(ours, theirs) for ours, theirs in lines if ours != theirs], [])
        expected = dumps(node)
        exported = node.directory / f"{path.stem}.rdb"
        succeeds(node, "export", str(exported))
        for file in (path.with_suffix(".rdb"), exported):
            node.client().flushall()
            succeeds(node, "import", str(file))
            assert dumps(node) == expected, file


@check
def replies_and_files_equal_those_of_the_modules(node):
    only_velodrome(node)
    compare_with_recordings(node)


@check
def replies_and_files_of_a_cluster_equal_those_of_the_modules(node):
    only_velodrome(node)
    with Cluster(node.config.velodrome) as cluster:
        compare_with_recordings(cluster[0])
