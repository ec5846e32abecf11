"""A real Kubernetes API server with the controllers of StatefulSets and Jobs, and a stand-in for the kubelet.

The stand-in runs the pods of one namespace as processes. It needs `tests/lib/sandbox`, because it writes volumes to
their mount paths and host names to /etc/hosts.
"""

import base64
import json
import os
import pathlib
import secrets
import ssl
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).parents[2] / "tests" / "lib"))

from rollout import Pod, set_address

from node import ServerProcess

Object = dict[str, Any]

STATE = pathlib.Path("/run/kubernetes")
SERVER = "https://127.0.0.1:6443"
ETCD = "http://127.0.0.1:2379"
START_WAIT_MAX_S = 180
POLL_INTERVAL_S = 0.3
RESTARTS_MAX = 200


class ApiServer:
    """Starts the control plane on loopback, and points helm at it."""

    def __init__(self) -> None:
        STATE.mkdir()
        self.token, key, certificate = secrets.token_hex(), STATE / "key", STATE / "certificate"
        (STATE / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        openssl = "openssl req -x509 -nodes -newkey rsa:2048 -subj /CN=api -addext subjectAltName=IP:127.0.0.1"
        subprocess.run([*openssl.split(), "-keyout", key, "-out", certificate], check=True, capture_output=True)
        self.trust = ssl.create_default_context(cafile=certificate)
        config = {
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": str(certificate)}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        os.environ["KUBECONFIG"] = str(STATE / "config")
        (STATE / "config").write_text(json.dumps(config))
        ServerProcess(["etcd", f"--data-dir={STATE}/etcd"], STATE / "etcd.log")
        ServerProcess(
            ["kube-apiserver", f"--etcd-servers={ETCD}", "--bind-address=127.0.0.1", "--advertise-address=10.1.0.1",
             f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}", f"--token-auth-file={STATE}/tokens",
             f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
             f"--service-account-issuer={SERVER}", "--service-cluster-ip-range=10.2.0.0/24",
             "--disable-admission-plugins=ServiceAccount"],
            STATE / "api.log",
        ).wait_until_ready(self.is_ready, START_WAIT_MAX_S)
        ServerProcess(
            ["kube-controller-manager", f"--kubeconfig={STATE}/config", "--controllers=statefulset,job",
             "--leader-elect=false", "--secure-port=0"],
            STATE / "controllers.log",
        )

    def is_ready(self) -> bool:
        try:
            return bool(self.call("GET", "/api/v1/namespaces/default"))
        except OSError:
            return False

    def call(self, method: str, path: str, body: Object | None = None) -> Object:
        """The response, which is empty if the object does not exist."""
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content_type}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(SERVER + path, data, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=60, context=self.trust) as response:
                return dict(json.load(response))
        except urllib.error.HTTPError as error:
            if error.code == 404:
                return {}
            raise OSError(f"{method} {path}: {error.read().decode()}") from None


class Kubelet(threading.Thread):
    """Runs each pod in a thread of its own. The Service `service` resolves to one of the ready nodes."""

    def __init__(self, api: ApiServer, namespace: str, service: str, velodrome: str, image: dict[str, str]) -> None:
        super().__init__(daemon=True)
        self.api, self.path, self.service = api, f"/api/v1/namespaces/{namespace}", service
        self.velodrome, self.image = velodrome, image
        self.nodes: dict[str, Pod] = {}
        # The names of the nodes that stay down once they have exited.
        self.broken: set[str] = set()
        # The latest version of each pod, by its uid.
        self.pods: dict[str, Object] = {}

    def run(self) -> None:
        while True:
            for pod in self.api.call("GET", f"{self.path}/pods")["items"]:
                is_new = pod["metadata"]["uid"] not in self.pods
                self.pods[pod["metadata"]["uid"]] = pod
                if is_new:
                    threading.Thread(target=self.run_pod, args=[pod], daemon=True).start()
            for node in [node for node in list(self.nodes.values()) if node.is_ready][:1]:
                set_address(self.service, node.host)
            time.sleep(POLL_INTERVAL_S)

    def secret(self, name: str, key: str) -> str:
        return base64.b64decode(self.api.call("GET", f"{self.path}/secrets/{name}")["data"][key]).decode()

    def run_pod(self, pod: Object) -> None:
        name = pod["metadata"]["name"]
        path = f"{self.path}/pods/{name}"
        self.api.call("POST", f"{path}/binding", {"metadata": {"name": name}, "target": {"name": "host"}})
        if pod["spec"]["restartPolicy"] == "Always":
            self.run_node(pod, path)
        else:
            has_succeeded = all(self.run_to_completion(pod, it) for it in pod["spec"]["containers"])
            self.api.call("PATCH", f"{path}/status", {"status": {"phase": "Succeeded" if has_succeeded else "Failed"}})

    def run_node(self, pod: Object, path: str) -> None:
        name, (container,) = pod["metadata"]["name"], pod["spec"]["containers"]
        environment = self.prepare(pod, container)
        node = self.nodes[name] = Pod(name, self.velodrome, environment, f".{pod['spec']['subdomain']}")
        while "deletionTimestamp" not in self.pods[pod["metadata"]["uid"]]["metadata"]:
            if node.is_ready != node.probe(container["readinessProbe"]["httpGet"]["path"]):
                node.is_ready = not node.is_ready
                conditions = [{"type": "Ready", "status": str(node.is_ready)}]
                self.api.call("PATCH", f"{path}/status", {"status": {"phase": "Running", "conditions": conditions}})
            if not node.process.is_running() and not node.is_ready and name not in self.broken:
                node.start()
            time.sleep(POLL_INTERVAL_S)
        node.is_ready = False
        _, *args = container["lifecycle"]["preStop"]["exec"]["command"]
        self.run_command(["/usr/bin/nsenter", f"--net=/run/netns/{node.network}", self.velodrome, *args], environment)
        node.delete()
        del self.nodes[name]
        self.api.call("DELETE", path, {"gracePeriodSeconds": 0})

    def run_to_completion(self, pod: Object, container: Object) -> bool:
        environment = self.prepare(pod, container)
        for _ in range(RESTARTS_MAX if pod["spec"]["restartPolicy"] == "OnFailure" else 1):
            if self.run_command([self.velodrome, *container["args"]], environment):
                return True
            time.sleep(1)
        return False

    def run_command(self, command: list[str], environment: dict[str, str]) -> bool:
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        words = " ".join(command[command.index(self.velodrome) + 1 :][:2])
        print(f"  {words}: {done.returncode} {(done.stdout + done.stderr).strip()}", flush=True)
        return done.returncode == 0

    def prepare(self, pod: Object, container: Object) -> dict[str, str]:
        """Writes the container's secret volumes, and returns its environment."""
        volumes = {volume["name"]: volume for volume in pod["spec"].get("volumes", [])}
        for mount in container.get("volumeMounts", []):
            directory = pathlib.Path(mount["mountPath"])
            directory.mkdir(parents=True, exist_ok=True)
            for source in volumes[mount["name"]].get("projected", {}).get("sources", []):
                for item in source["secret"]["items"]:
                    (directory / item["path"]).write_text(self.secret(source["secret"]["name"], item["key"]))
            if name := volumes[mount["name"]].get("secret", {}).get("secretName"):
                for key in self.api.call("GET", f"{self.path}/secrets/{name}")["data"]:
                    if not (directory / key).exists():
                        (directory / key).write_text(self.secret(name, key))
        return self.image | {variable["name"]: self.value_of(variable, pod) for variable in container["env"]}

    def value_of(self, variable: Object, pod: Object) -> str:
        match variable.get("valueFrom"):
            case {"secretKeyRef": {"name": name, "key": key}}:
                return self.secret(name, key)
            case {"fieldRef": {"fieldPath": "metadata.name"}}:
                return str(pod["metadata"]["name"])
            case _:
                return str(variable["value"])
