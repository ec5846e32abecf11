"""Clients over TLS, authenticated as an ACL user with limited permissions."""

import dataclasses
import ssl
import subprocess

import redis
from bmemcached import Client as MemcachedClient
from bmemcached.exceptions import MemcachedException

from harness import Skipped, check, equal, raises
from node import Node, free_port

PASSWORD = "correct horse"


@check(needs="own")
def restricted_user_over_tls(plain):
    """redis-cli, redis-py, a memcached client and curl."""
    if not plain.is_velodrome:
        raise Skipped("the flags are specific to Velodrome")
    certificate, key = plain.directory / "node.pem", plain.directory / "node.key"
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        + ["-days", "2", "-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"]
        + ["-keyout", key, "-out", certificate],
        check=True, capture_output=True,
    )
    ports = {flag: free_port() for flag in ("tls-port", "memcached-tls-port", "http-tls-port")}
    flags = [f"--{flag}={port}" for flag, port in ports.items()]
    # Without a password, HTTP requests have all permissions.
    config = dataclasses.replace(plain.config, password="for administrators")
    node = Node(config, [*flags, f"--tls-cert-file={certificate}", f"--tls-key-file={key}"])
    try:
        with node.client() as admin:
            rules = ["on", f">{PASSWORD}", "~shop:*", "+@read", "+@write", "+@connection", "-@dangerous"]
            admin.execute_command("ACL", "SETUSER", "shop", *rules)
            admin.set("other", "secret")
        login = {"username": "shop", "password": PASSWORD}
        redis_cli(ports["tls-port"], certificate)
        redis_py(ports["tls-port"], certificate, login)
        memcached(ports["memcached-tls-port"], certificate, login)
        curl(ports["http-tls-port"], certificate)
    finally:
        node.close()


def redis_cli(port, certificate):
    command = ["redis-cli", "-p", str(port), "--tls", "--cacert", certificate]
    command += ["--user", "shop", "--pass", PASSWORD, "--no-auth-warning"]
    call = lambda *words: subprocess.run([*command, *words], capture_output=True, text=True).stdout.strip()
    equal(call("SET", "shop:1", "cli"), "OK")
    assert call("GET", "other").startswith("NOPERM"), call("GET", "other")


def redis_py(port, certificate, login):
    for protocol in (2, 3):
        client = redis.Redis(port=port, ssl=True, ssl_ca_certs=certificate, protocol=protocol, **login)
        with client:
            equal(client.get("shop:1"), b"cli")
            client.set("shop:2", b"x" * 5_000_000)
            equal(client.strlen("shop:2"), 5_000_000)
            equal(client.get("shop:2"), b"x" * 5_000_000)
            raises(redis.exceptions.NoPermissionError, "command", client.flushall)


def memcached(port, certificate, login):
    context = ssl.create_default_context(cafile=certificate)
    client = MemcachedClient((f"localhost:{port}",), tls_context=context, compression=None, **login)
    equal(client.set("shop:3", "mc"), True)
    equal(client.get("shop:3"), "mc")
    raises(MemcachedException, "Auth failure", client.get, "other")
    client.disconnect_all()


def curl(port, certificate):
    def call(path):
        command = ["curl", "--silent", "--cacert", certificate, "--user", f"shop:{PASSWORD}"]
        command += ["--write-out", " %{http_code}", f"https://localhost:{port}{path}"]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    assert "cli" in call("/cache/shop:1") and call("/cache/shop:1").endswith(" 200"), call("/cache/shop:1")
    assert call("/cache/other").endswith(" 403"), call("/cache/other")
