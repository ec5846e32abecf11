"""Common redis-benchmark invocations must finish without errors. Throughput is not checked."""

import re
import subprocess

from harness import check

TESTS = {"ping": ["PING_INLINE", "PING_MBULK"], "set": ["SET"], "get": ["GET"]}
TESTS |= {"incr": ["INCR"], "mset": ["MSET (10 keys)"]}


def benchmark(node, *args):
    command = ["redis-benchmark", "-h", node.host, "-p", str(node.port), "-q", "-n", "20000"]
    done = subprocess.run(command + list(args), capture_output=True, timeout=120)
    text = done.stdout.decode() + done.stderr.decode()
    assert done.returncode == 0 and "rror" not in text, text
    return text


def completes(node, *args):
    found = benchmark(node, "-t", ",".join(TESTS), *args)
    for names in TESTS.values():
        for name in names:
            assert re.search(rf"{re.escape(name)}: [\d.]+ requests per second", found), found


@check
def unpipelined(node):
    completes(node, "-P", "1")


@check
def pipelined(node):
    completes(node, "-P", "16")


@check
def deep_pipelines_random_keys_and_long_values(node):
    completes(node, "-P", "64", "-r", "10000", "-d", "1000")


@check
def resp3(node):
    completes(node, "-3", "-P", "16")


@check
def custom_command_and_database(node):
    benchmark(node, "--dbnum", "5", "-r", "1000", "SET", "k:__rand_int__", "v")
    assert 0 < node.client(db=5).dbsize() <= 1000

