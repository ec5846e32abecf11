"""Clients over TLS, authenticated as an ACL user with limited permissions."""

import dataclasses
import socket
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


@check(needs="own")
def certificates_on_p521(plain):
    """OpenSSL's keys and signatures on the curve that the node's TLS library lacks."""
    if not plain.is_velodrome:
        raise Skipped("the flags are specific to Velodrome")
    folder, port = plain.directory, free_port()

    def issue(name: str, options: str) -> None:
        # This form of the key is SEC1; the node's is converted to PKCS #8.
        commands = [f"ecparam -name secp521r1 -genkey -out {name}.key"]
        commands += [f"req -x509 -key {name}.key -days 2 -subj /CN={name.rstrip('2')} -out {name}.pem {options}"]
        for command in commands:
            subprocess.run(["openssl", *command.split()], cwd=folder, check=True, capture_output=True)

    leaf = "-addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE"
    for ca in ("ca", "ca2"):
        issue(ca, "")
    for name in ("sha256", "sha384", "sha512"):
        issue(name, f"-{name} -CA ca.pem -CAkey ca.key {leaf}")
    # Its issuer has the name of the trusted one, so only the signature is wrong.
    issue("forged", f"-CA ca2.pem -CAkey ca2.key {leaf}")
    subprocess.run("openssl pkey -in sha512.key -out node.key".split(), cwd=folder, check=True)

    def ping(name: str, version: ssl.TLSVersion) -> bytes:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(folder / "ca.pem")
        context.load_cert_chain(folder / f"{name}.pem", folder / f"{name}.key")
        context.maximum_version = version
        with socket.create_connection(("127.0.0.1", port), 20) as stream:
            try:
                with context.wrap_socket(stream, server_hostname="localhost") as encrypted:
                    encrypted.sendall(b"PING\r\n")
                    return encrypted.recv(64)
            except (ssl.SSLError, ConnectionError):
                return b""

    config = dataclasses.replace(plain.config, password=None)
    files = {"cert": "sha512.pem", "key": "node.key", "ca-cert": "ca.pem"}
    node = Node(config, [f"--tls-port={port}", *(f"--tls-{flag}-file={folder / name}" for flag, name in files.items())])
    try:
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            for name in ("sha256", "sha384", "sha512"):
                equal(ping(name, version), b"+PONG\r\n")
            equal(ping("forged", version), b"")
        with node.client() as admin:
            admin.config_set("tls-key-file", str(folder / "sha512.key"))
            equal(ping("sha256", ssl.TLSVersion.TLSv1_3), b"+PONG\r\n")
            raises(redis.ResponseError, "does not belong", admin.config_set, "tls-key-file", str(folder / "sha256.key"))
            koblitz = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:secp256k1 -nodes -subj /CN=k -keyout k.key -out k.pem"
            subprocess.run(["openssl", *koblitz.split()], cwd=folder, check=True, capture_output=True)
            for setting in ("tls-cert-file", "tls-ca-cert-file"):
                raises(redis.ResponseError, "the curve secp256k1", admin.config_set, setting, str(folder / "k.pem"))
    finally:
        node.close()
