"""Runs redis-py's RedisCluster until killed: see `survives_failover` in ../__main__.py."""

import sys
import time

from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import RedisError

KEYS = 300


def main():
    nodes = [ClusterNode("127.0.0.1", int(port)) for port in sys.argv[1:]]
    client = RedisCluster(startup_nodes=nodes, socket_timeout=5)
    number = 0
    while True:
        errors = 0
        for i in range(KEYS):
            number += 1
            try:
                client.set(f"redis-py:{i}", number)
                found = int(client.get(f"redis-py:{i}"))
            except (RedisError, OSError) as error:
                errors += 1
                print(f"{type(error).__name__}: {error}", flush=True)
                time.sleep(0.05)
            else:
                assert found == number, f"found {found}, expected {number}"
        if not errors:
            print("clean", flush=True)


main()
