"""Installs the Helm chart into a real API server, and changes the release as an operator would. No key may be lost.

    tests/lib/sandbox python3 deploy/kubernetes/test_install.py VELODROME SETTINGS

SETTINGS is the image's environment, as JSON. Needs helm, etcd, kube-apiserver and kube-controller-manager.
"""

import base64
import json
import pathlib
import ssl
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request

from kubelet import STATE, ApiServer, Kubelet
from rollout import equal, eventually, make_network

CHART = pathlib.Path(__file__).parents[1] / "helm" / "velodrome"
NAME, NAMESPACE = "session-cache", "checkout-prod"
WAIT_MAX_S = 240
KEYS = [f"shop:{number}" for number in range(30)]
VALUES = {
    "cores": 1,
    "settings": {"max-memory": "64mb", "sentinel-port": 26379},
    "persistence": {"enabled": True},
    "users": {"shop": {"permissions": "~shop:* +@read +@write"}},
    "service": {"type": "NodePort"},
    "networkPolicy": {"enabled": True},
    "serviceMonitor": {"enabled": True},
    "prometheusRule": {"enabled": True},
    "backup": {"enabled": True, "destination": "/backup", "existingClaim": "backups"},
}


def wait_for(condition, what):
    """Polls slowly, because each look costs a TLS handshake."""
    eventually(lambda: condition() or time.sleep(0.5), WAIT_MAX_S, what)


class Release:
    def __init__(self, velodrome, image):
        self.velodrome, self.api = velodrome, ApiServer()
        self.values = dict(VALUES)
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        for kind in ("ServiceMonitor", "PrometheusRule"):
            self.define(kind)
        self.kubelet = Kubelet(self.api, NAMESPACE, NAME, velodrome, image)
        self.api.call("POST", f"{self.kubelet.path}/secrets", certificate_secret())
        self.kubelet.start()

    def define(self, kind):
        """Stands in for a resource of the Prometheus operator."""
        plural, group = f"{kind.lower()}s", "monitoring.coreos.com"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
        definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
        self.api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
        wait_for(lambda: self.api.call("GET", f"/apis/{group}/v1/{plural}"), f"{kind} is served")

    def helm(self, action, *flags, error=None):
        print("helm", action, *flags, flush=True)
        command = ["helm", action, NAME, CHART, "--namespace", NAMESPACE, "--values", "-", *flags]
        done = subprocess.run(command, input=json.dumps(self.values), capture_output=True, text=True, check=False)
        assert done.returncode != 0 and error in done.stderr if error else done.returncode == 0, done.stderr
        return done.stdout

    def get(self, group, path):
        return self.api.call("GET", f"/apis/{group}/v1/namespaces/{NAMESPACE}/{path}")

    def wait_for_rollout(self, replicas):
        def is_done():
            pods = self.get("apps", f"statefulsets/{NAME}")
            counts = {pods["status"].get(name) for name in ("replicas", "readyReplicas", "updatedReplicas")}
            return pods["status"].get("observedGeneration") == pods["metadata"]["generation"] and counts == {replicas}

        wait_for(is_done, f"{replicas} pods are ready")
        wait_for(lambda: self.cluster("restart-check").returncode == 0, "all replicas are in place")
        nodes = json.loads(self.cluster("status", "--json").stdout)["nodes"]
        equal([node["name"] for node in nodes], [f"{NAME}-{ordinal}" for ordinal in range(replicas)], "members")

    def wait_for_jobs(self):
        jobs = lambda: self.get("batch", "jobs")["items"]
        wait_for(lambda: all(job["status"].get("succeeded") for job in jobs()), "the Jobs succeed")

    def run_job(self, name):
        """Does what `kubectl create job --from` does."""
        job = self.get("batch", f"cronjobs/{NAME}-{name}")["spec"]["jobTemplate"] | {"metadata": {"name": name}}
        self.api.call("POST", f"/apis/batch/v1/namespaces/{NAMESPACE}/jobs", job)
        self.wait_for_jobs()

    def cluster(self, *args):
        command = [self.velodrome, "cluster", *args, "--connect", NAME, *(["--tls"] if "tls" in self.values else [])]
        environment = self.kubelet.nodes[f"{NAME}-1"].settings
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    def http(self, credentials, path, method="GET", trust=None):
        url = f"https://{NAME}:8443{path}" if trust else f"http://{NAME}:8080{path}"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {credentials}"}, method=method)
        try:
            with urllib.request.urlopen(request, timeout=30, context=trust) as response:
                return response.status
        except urllib.error.HTTPError as error:
            return error.code

    def as_shop(self, path, method="GET"):
        trust = None
        if "tls" in self.values:
            trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            trust.check_hostname = False
            trust.load_verify_locations(STATE / "ca.crt")
            trust.load_cert_chain(STATE / "tls.crt", STATE / "tls.key")
        return self.http("shop:" + self.kubelet.secret(NAME, "shop-password"), path, method, trust)


def certificate_secret():
    subprocess.run([CHART.parents[1] / "container" / "certificates", STATE], check=True)
    files = {name: (STATE / name).read_text() for name in ("ca.crt", "tls.crt", "tls.key")}
    return {"metadata": {"name": "certificate"}, "stringData": files}


def users_have_only_their_permissions(release):
    release.wait_for_jobs()
    equal({release.as_shop(f"/set?key={key}&value=1") for key in KEYS}, {200})
    equal(release.as_shop("/set?key=other&value=1"), 403)
    (endpoint,) = release.get("monitoring.coreos.com", f"servicemonitors/{NAME}")["spec"]["endpoints"]
    credentials = ":".join(release.kubelet.secret(**endpoint["basicAuth"][it]) for it in ("username", "password"))
    equal([release.http(credentials, path) for path in ("/metrics", f"/get?key={KEYS[0]}")], [200, 403])


def one_upgrade_enables_tls_and_changes_the_password(release):
    secrets = f"{release.kubelet.path}/secrets"
    for name, key in [("renewed", "password"), ("foreign", "cluster-secret")]:
        data = release.api.call("GET", f"{secrets}/{NAME}")["data"] | {key: base64.b64encode(b"changed").decode()}
        release.api.call("POST", secrets, {"metadata": {"name": name}, "data": data})
    release.helm("upgrade", "--set", "existingSecret=foreign", error="cluster-secret")
    release.values["existingSecret"] = "renewed"
    release.values["tls"] = {"existingSecret": "certificate", "requireClientCertificates": True}
    assert "between nodes is not encrypted" in release.helm("upgrade")
    release.wait_for_rollout(3)
    release.wait_for_jobs()
    equal([release.http(it, "/metrics") for it in (release.kubelet.secret(NAME, "password"), "changed")], [401, 200])
    # Without a certificate, even the administrator gets only the probes and the metrics.
    paths = "/health", "/serving", f"/get?key={KEYS[0]}", f"/redis/get/{KEYS[0]}"
    equal([release.http("changed", path) for path in paths], [200, 200, 403, 403])
    equal({release.as_shop(f"/get?key={key}") for key in KEYS}, {200})


def tls_between_nodes_needs_a_stop(release):
    release.helm("upgrade", "--set", "settings.tls-cluster=yes", error="--cascade=foreground")
    release.api.call("DELETE", f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{NAME}")
    # No garbage collector runs here.
    pods = f"{release.kubelet.path}/pods?labelSelector=app.kubernetes.io/name=velodrome"
    wait_for(lambda: not release.api.call("DELETE", pods)["items"], "all pods are gone")
    assert "WARNING" not in release.helm("upgrade", "--no-hooks")
    release.wait_for_rollout(3)
    equal({node.settings["VELODROME_TLS_CLUSTER"] for node in release.kubelet.nodes.values()}, {"yes"})
    release.helm("upgrade", "--set", "tls.existingSecret=", error="--cascade=foreground")


def jobs_back_up_and_restore(release):
    release.run_job("backup")
    subprocess.run([release.velodrome, "data", "verify", "/backup"], check=True)
    for key in KEYS:
        release.as_shop(f"/cache/{key}", "DELETE")
    equal({release.as_shop(f"/get?key={key}") for key in KEYS}, {404})
    release.run_job("restore")
    equal({release.as_shop(f"/get?key={key}") for key in KEYS}, {200})


def volumes_keep_their_size(release):
    release.helm("upgrade", "--set", "memory=4Gi", error="have 7Gi, and a full node needs 13Gi")
    release.helm("upgrade", "--set", "persistence.size=20Gi", error="--cascade=orphan")


def nodes_leave_and_return(release):
    # The second time, the fourth pod has the volume of a node that has left.
    for replicas in (4, 3, 4):
        release.helm("upgrade", "--set", f"replicas={replicas}")
        release.wait_for_rollout(replicas)
    subprocess.run(["helm", "rollback", NAME, "--namespace", NAMESPACE], check=True)
    release.wait_for_rollout(3)


def update_stops_no_second_node_and_rotates_the_password(release):
    kubelet, change = release.kubelet, ["--set", "settings.maxclients=5000"]
    first, last = kubelet.nodes[f"{NAME}-0"], kubelet.nodes[f"{NAME}-2"]
    kubelet.broken.add(first.name)
    first.process.kill()
    wait_for(lambda: "is down" in release.cluster("restart-check").stdout, "the node is down")
    release.helm("upgrade", *change, error="restart-check")
    assert last.is_ready
    # Without the check, as with `kubectl rollout restart`, the pod is deleted, and its preStop hook waits.
    release.helm("upgrade", *change, "--no-hooks")
    wait_for(lambda: not last.is_ready, "the last pod is deleted")
    # This outlasts the hook's own pause.
    equal(release.cluster("pre-stop", "--timeout=7", "--pause=0").returncode, 1)
    assert last.process.is_running()
    equal(release.as_shop(f"/set?key={KEYS[0]}&value=2"), 200)
    # The pods of this update read a new password from the same Secret. The broken node returns with the old one.
    release.api.call("PATCH", f"{kubelet.path}/secrets/renewed", {"stringData": {"password": "rotated"}})
    kubelet.broken.clear()
    release.wait_for_rollout(3)
    equal([release.http(it, "/metrics") for it in ("changed", "rotated")], [401, 200])


def main():
    failures = []
    threading.excepthook = lambda failure: (failures.append(failure.exc_value), threading.__excepthook__(failure))
    make_network()
    release = Release(sys.argv[1], json.loads(sys.argv[2]))
    release.helm("install")
    release.wait_for_rollout(3)
    users_have_only_their_permissions(release)
    one_upgrade_enables_tls_and_changes_the_password(release)
    tls_between_nodes_needs_a_stop(release)
    jobs_back_up_and_restore(release)
    volumes_keep_their_size(release)
    nodes_leave_and_return(release)
    update_stops_no_second_node_and_rotates_the_password(release)
    equal({release.as_shop(f"/get?key={key}") for key in KEYS}, {200})
    equal(failures, [], "errors of the kubelet")
    print("the chart installs, enables TLS, restores, scales and updates")


if __name__ == "__main__":
    main()
