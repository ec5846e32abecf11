"""Backups to a mock on loopback, which has the quirks of other S3 stores and issues the credentials of roles."""

import base64
import contextlib
import hashlib
import http.server
import json
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator

from cluster.backups import Relay, Tool, check_last_good_backup_stays, open_accounts, tool_in_scratch
from harness import equal
from node import HOST, Node, NodeConfig, free_port

KEY = {"AWS_ACCESS_KEY_ID": "static", "AWS_SECRET_ACCESS_KEY": "secret"}
BACKUP = ("cluster", "backup", "s3://bucket/series", "--keep=1")


class Store(http.server.ThreadingHTTPServer):
    """One bucket that requires checksums, as with Object Lock. It is its own proxy too."""

    def __init__(self) -> None:
        super().__init__((HOST, 0), Request)
        self.url = f"http://{HOST}:{self.server_port}"
        self.objects: dict[str, bytes] = {}
        self.uploads: dict[str, bytes] = {}
        # Each happens once.
        self.faults: set[str] = set()
        self.signers: list[str] = []
        self.namespace, self.last_host = "", ""
        self.upload_count = 0
        # What it does with If-None-Match: honour, ignore or reject.
        self.conditions = "honour"
        # Each runs once, at the next request of its kind: complete or download.
        self.interruptions: dict[str, Callable[[], object]] = {}

    def has_fault(self, name: str) -> bool:
        is_due = name in self.faults
        self.faults.discard(name)
        return is_due

    def interrupt(self, kind: str) -> None:
        self.interruptions.pop(kind, lambda: None)()

    def lease(self, issuer: str) -> dict[str, str]:
        """They expire so soon that each request needs new ones."""
        expiry = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 100))
        secrets = dict.fromkeys(["SecretAccessKey", "Token", "SessionToken"], "secret")
        return secrets | {"AccessKeyId": f"{issuer}{len(self.signers)}", "Expiration": expiry, "Code": "Success"}


def xml(**elements: object) -> str:
    return "".join(f"<{name}>{text}</{name}>" for name, text in elements.items())


class Request(http.server.BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    server: Store

    def serve(self) -> None:
        url = urllib.parse.urlsplit(self.path)
        query, body = dict(urllib.parse.parse_qsl(url.query)), self.rfile.read(int(self.headers["Content-Length"] or 0))
        status, reply = self.s3(url.path.removeprefix("/bucket")[1:], query, body) if query else self.role(body)
        reply = reply.encode() if isinstance(reply, str) else reply
        self.send_response(status)
        self.send_header("Content-Length", str(len(reply)))
        self.send_header("ETag", '"0"')
        self.end_headers()
        self.wfile.write(reply)

    do_GET = do_PUT = do_POST = do_DELETE = serve

    def role(self, body: bytes) -> tuple[int, str | bytes]:
        if b"WebIdentityToken=pod-token" in body:
            result = xml(AssumeRoleWithWebIdentityResult=xml(Credentials=xml(**self.server.lease("web"))))
            return 200, xml(AssumeRoleWithWebIdentityResponse=result)
        if self.headers["Authorization"] == "pod-token":
            return 200, json.dumps(self.server.lease("container"))
        if (self.command, self.path) == ("PUT", "/latest/api/token"):
            return 200, "session"
        if self.headers["X-aws-ec2-metadata-token"] == "session":
            return 200, json.dumps(self.server.lease("instance")) if self.path.endswith("/name") else "name"
        return 401, ""

    def s3(self, key: str, query: dict[str, str], body: bytes) -> tuple[int, str | bytes]:
        store = self.server
        store.signers.append(query["X-Amz-Credential"].split("/")[0])
        store.last_host = self.headers["Host"]
        if not key:
            keys = sorted(it for it in store.objects if it.startswith(query["prefix"]))
            listed = (xml(Contents=xml(Key=it, Size=len(store.objects[it]))) for it in keys)
            return self.result("ListBucketResult", "".join(listed))
        if "uploads" in query:
            store.upload_count += 1
            store.uploads[str(store.upload_count)] = b""
            # As rclone names it.
            return self.result("InitiateMultipartUpload", xml(UploadId=store.upload_count))
        upload = query.get("uploadId", "")
        if self.command == "DELETE":
            (store.uploads if upload else store.objects).pop(upload or key, None)
            return 204, ""
        if self.command == "GET":
            store.interrupt("download")
            first, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
            return (403, "") if store.has_fault("unreadable") else (206, store.objects[key][first : last + 1])
        return self.add_part(upload, body) if self.command == "PUT" else self.complete(key, upload)

    def add_part(self, upload: str, body: bytes) -> tuple[int, str]:
        if self.headers["Content-MD5"] != base64.b64encode(hashlib.md5(body).digest()).decode():
            return 400, xml(Error=xml(Code="InvalidRequest"))
        if self.server.has_fault("timeout"):
            return 400, xml(Error=xml(Code="RequestTimeout"))
        self.server.uploads[upload] += body[::-1] if self.server.has_fault("damage") else body
        return 200, ""

    def complete(self, key: str, upload: str) -> tuple[int, str]:
        store = self.server
        store.interrupt("complete")
        if self.headers["If-None-Match"] and store.conditions == "reject":
            return 501, xml(Error=xml(Code="NotImplemented"))
        if self.headers["If-None-Match"] and store.conditions == "honour" and key in store.objects:
            return 412, xml(Error=xml(Code="PreconditionFailed"))
        if store.has_fault("late error"):
            return 200, xml(Error=xml(Code="InternalError"))
        if upload not in store.uploads:
            return 404, xml(Error=xml(Code="NoSuchUpload"))
        store.objects[key] = store.uploads.pop(upload)
        return (200, " ") if store.has_fault("lost response") else self.result("CompleteMultipartUploadResult", "")

    def result(self, root: str, inner: str) -> tuple[int, str]:
        return 200, f'<?xml version="1.0"?>\n<{root}{self.server.namespace}>{inner}</{root}>'

    def log_message(self, *_: object) -> None:
        pass


@contextlib.contextmanager
def mocked(velodrome: str) -> Iterator[tuple[Tool, Store, Node]]:
    with tool_in_scratch(velodrome) as tool, Store() as store, Node(NodeConfig(velodrome=velodrome)) as node:
        threading.Thread(target=store.serve_forever, daemon=True).start()
        # Nothing listens at the proxy: it must not get http URLs, and it stops a request for Amazon.
        tool.env |= {"AWS_ENDPOINT_URL": store.url, "HTTPS_PROXY": f"http://{HOST}:{free_port()}"}
        try:
            yield tool, store, node
        finally:
            store.shutdown()


def survives_quirks_and_faults(velodrome: str) -> None:
    with mocked(velodrome) as (tool, store, node):
        tool.env |= KEY
        tool.run(*BACKUP, node=node)
        store.namespace = " xmlns='http://doc.s3.amazonaws.com/2006-03-01'"
        store.faults = {"timeout", "late error", "lost response"}
        tool.run(*BACKUP, node=node, says="Deleted")
        equal(store.faults, set())
        good = dict(store.objects)
        store.faults = {"damage"}
        tool.run(*BACKUP, node=node, code=4, says="damaged")
        equal(store.objects, good)
        store.faults = {"unreadable"}
        tool.run(*BACKUP, node=node, code=5, says="cannot be verified")
        assert good.items() < store.objects.items()
        tool.run("data", "verify", BACKUP[2], says="passed over")


def series_keeps_its_last_good_backup(velodrome: str) -> None:
    with mocked(velodrome) as (tool, store, node):
        tool.env |= KEY
        check_last_good_backup_stays(tool, node, BACKUP[2], lambda: sorted({it.split("/")[1] for it in store.objects}))


def two_runs_at_once_leave_a_backup(velodrome: str) -> None:
    with mocked(velodrome) as (tool, store, node):
        tool.env |= KEY
        open_accounts(node)
        backup, taken = ("cluster", "backup", "s3://bucket/monday"), "another command has written"

        def overtake() -> None:
            node.client().append("account:0", "0")
            tool.run(*backup, node=node)

        def check_and_clear() -> None:
            tool.run("data", "verify", backup[2], says="keys 1,200,")
            equal(store.uploads, {})
            store.objects.clear()

        store.interruptions["complete"] = overtake
        tool.run(*backup, node=node, code=5, says=taken)
        others = dict(store.objects)
        check_and_clear()
        for conditions in "reject", "ignore":
            store.conditions = conditions
            with Relay(node, overtake) as relay:
                tool.run(*backup, node=relay, code=5, says=taken)
            check_and_clear()
        # The other run replaces this one's object.
        store.interruptions["download"] = lambda: store.objects.update(others)
        tool.run(*backup, node=node, code=5)
        check_and_clear()


def machine_never_stands_in(velodrome: str) -> None:
    """For an identity that was selected, but is missing, incomplete or refused."""
    with mocked(velodrome) as (tool, store, node):
        tool.env["AWS_EC2_METADATA_SERVICE_ENDPOINT"] = store.url
        (tool.directory / "token").write_text("revoked")
        (tool.directory / "issued").write_text('{"Version": 1, "AccessKeyId": "process", "SecretAccessKey": "secret"}')
        (tool.directory / ".aws").mkdir()
        role = "arn:aws:iam::123456789012:role/backup"
        profiles = {
            "production": "region = eu-west-1",
            "keys": "aws_access_key_id = own\naws_secret_access_key = secret",
            "process": "credential_process = /bin/cat issued",
            "half": "aws_access_key_id = own",
            "failing": "credential_process = /bin/false",
            "orphan": f"role_arn = {role}\nsource_profile = gone",
            "logged-out": "sso_account_id = 123456789012",
            "console": "login_session = arn:aws:iam::123456789012:user/ann",
            "portal": "sso_start_url = https://portal.invalid",
            "roleless": "source_profile = keys",
            "indented": "  aws_access_key_id: indented\n  aws_secret_access_key = secret",
        }
        text = "".join(f"[profile {name}]\n{lines}\n" for name, lines in profiles.items())
        (tool.directory / ".aws/config").write_text("\ufeff" + text, newline="\r\n")
        for variable in "AWS_PROFILE", "AWS_DEFAULT_PROFILE":
            for name, signer in ("production", "instance0"), ("keys", "own"), ("process", "process"), ("indented", "indented"):
                tool.run(*BACKUP, node=node, env={variable: name})
                equal(store.signers[0], signer)
                store.signers.clear()
            tool.run(*BACKUP, node=node, env={variable: "prod"}, code=2, says="the profile prod is neither in")
        for env in [
            *({"AWS_PROFILE": name} for name in ("half", "failing", "orphan", "logged-out", "console", "portal", "roleless")),
            {"AWS_ACCESS_KEY_ID": "own"},
            {"AWS_ACCESS_KEY_ID": "own", "AWS_PROFILE": "keys"},
            {"AWS_SHARED_CREDENTIALS_FILE": "unmounted"},
            {"AWS_WEB_IDENTITY_TOKEN_FILE": "token"},
            {"AWS_WEB_IDENTITY_TOKEN_FILE": "token", "AWS_ROLE_ARN": role},
            {"AWS_CONTAINER_CREDENTIALS_FULL_URI": store.url},
        ]:
            tool.run(*BACKUP, node=node, env=env, code=2, says="needs credentials")
        equal(store.signers, [])


def finds_endpoints_and_roles(velodrome: str) -> None:
    with mocked(velodrome) as (tool, store, node):
        (tool.directory / "token").write_text("pod-token\n")
        for issuer, env in {
            "instance": {"AWS_EC2_METADATA_SERVICE_ENDPOINT": store.url},
            "container": {"AWS_CONTAINER_CREDENTIALS_FULL_URI": store.url, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": "token"},
            "web": {"AWS_ROLE_ARN": "arn:aws:iam::1:role/backup", "AWS_WEB_IDENTITY_TOKEN_FILE": "token"},
        }.items():
            tool.env |= env
            store.signers.clear()
            absent = {} if issuer == "instance" else {"AWS_SHARED_CREDENTIALS_FILE": "absent"}
            tool.run(*BACKUP, node=node, env=absent)
            equal(store.signers[:2], [f"{issuer}0", f"{issuer}1"])
        tool.run(*BACKUP, node=node, env={"AWS_PROFILE": "misspelt"}, code=2, says="needs credentials")

        tool.env |= KEY | {"AWS_ENDPOINT_URL": "", "AWS_CONFIG_FILE": "config"}
        other = f"sts =\n  endpoint_url = http://{HOST}:{free_port()}\n"
        for before in other, f"services = own\n[services own]\n{other}s3 =\n  ":
            (tool.directory / "config").write_text(f"[default]\n{before}endpoint_url = {store.url}\n")
            tool.run(*BACKUP, node=node)
        virtual = f"--s3-endpoint=http://localhost:{store.server_port}", "--s3-addressing=virtual"
        tool.run(*BACKUP, *virtual, node=node, env={"HTTP_PROXY": store.url})
        equal(store.last_host, f"bucket.localhost:{store.server_port}")
        tool.run(*BACKUP, node=node, env={"HTTP_PROXY": tool.env["HTTPS_PROXY"], "NO_PROXY": HOST})
