apiVersion: v2
name: velodrome
description: A Velodrome cluster with automatic failover, for Redis and memcached clients
type: application
version: 0.4.0
appVersion: "0.4.0"
kubeVersion: ">=1.30.0-0"
