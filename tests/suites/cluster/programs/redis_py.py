"""Runs redis-py's RedisCluster until killed: see `survives_failover` in ../__main__.py."""

import os
import sys
import time

from redis.cluster import ClusterNode, LoadBalancingStrategy, RedisCluster
from redis.exceptions import RedisError

KEYS = 300
STRATEGY = LoadBalancingStrategy.ROUND_ROBIN_REPLICAS if "READS_REPLICAS" in os.environ else None
# A replica may be behind.
READS_MAX = 20_000 if STRATEGY else 1


def main():
    nodes = [ClusterNode("127.0.0.1", int(port)) for port in sys.argv[1:]]
    client = RedisCluster(startup_nodes=nodes, socket_timeout=5, load_balancing_strategy=STRATEGY)
    number = 0
    while True:
        errors = 0
        for i in range(KEYS):
            number += 1
            try:
                client.set(f"redis-py:{i}", number)
                for _ in range(READS_MAX):
                    if (found := int(client.get(f"redis-py:{i}") or 0)) == number:
                        break
            except (RedisError, OSError) as error:
                errors += 1
                print(f"{type(error).__name__}: {error}", flush=True)
                time.sleep(0.05)
            else:
                assert found == number, f"found {found}, expected {number}"
        if not errors:
            print("clean", flush=True)


main()
