"""Checks compose.yaml and the container files, the manifest and the Helm chart, without a Docker daemon or a Kubernetes cluster.

The files must be valid, nodes must accept their settings, a node must run in a container, and a StatefulSet must
survive a rolling update.

    python deploy/check.py VELODROME        as root; needs kubernetes-validate, helm, docker-compose and crun
"""

import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile

import yaml

HERE = pathlib.Path(__file__).parent
MANIFEST = HERE / "kubernetes" / "velodrome.yaml"
CHART = HERE / "helm" / "velodrome"
# Values that turn on every part of the chart.
ALL_VALUES = (
    "replicas=5,persistence.enabled=true,persistence.storageClass=fast,zones.enabled=true,serviceMonitor.enabled=true,"
    "existingSecret=mine,tls.existingSecret=certificate,settings.maxclients=1000000"
)
SANDBOX = HERE.parent / "tests" / "lib" / "sandbox"
# Stands in for the secrets that the operator supplies.
SECRET = "0123456789abcdef"
# The ports that clients of the caches Velodrome replaces connect to.
DROP_IN_PORTS = {3000, 3001, 3002, 3003, 8080, 8081, 8082}


def compose_settings(secrets):
    """The environment of each Velodrome service."""
    command = ["docker-compose", "--profile", "monitoring", "config", "--format", "json"]
    clean = {name: value for name, value in os.environ.items() if not name.startswith("VELODROME")}
    done = subprocess.run(command, cwd=HERE.parent, env=clean | secrets, stdout=subprocess.PIPE, check=True)
    project = json.loads(done.stdout)
    for config in project["configs"].values():
        yaml.safe_load(config["content"])
    services = project["services"].values()
    assert all(port["host_ip"] == "127.0.0.1" for service in services for port in service.get("ports", []))
    nodes = [service for service in services if "VELODROME_NODE_ID" in service.get("environment", {})]
    http = {int(port["published"]) for node in nodes for port in node["ports"] if port["target"] == 8080}
    assert http == DROP_IN_PORTS, http
    return [{name: value for name, value in node["environment"].items() if value} for node in nodes]


def render_chart(values):
    subprocess.run(["helm", "lint", "--strict", "--quiet", "--kube-version=1.35.0", "--set", values, CHART], check=True)
    command = ["helm", "template", "velodrome", CHART, "--kube-version=1.35.0", "--set", values]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def pod_settings(manifest):
    """Validates the text of a manifest, and returns the environment of its pods."""
    # The validator has no schemas of custom resources.
    documents = [it for it in yaml.safe_load_all(manifest) if it["kind"] != "ServiceMonitor"]
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        yaml.safe_dump_all(documents, file)
        file.flush()
        validator = pathlib.Path(sys.executable).parent / "kubernetes-validate"
        subprocess.run([validator, "--strict", "--quiet", file.name], check=True)
    (pods,) = [document for document in documents if document["kind"] == "StatefulSet"]
    variables = pods["spec"]["template"]["spec"]["containers"][0]["env"]
    return {it["name"]: it.get("value", SECRET) for it in variables}


def check(velodrome):
    image = dict(re.findall(r"(VELODROME_\w+)=(\S+)", (HERE / "container" / "Dockerfile").read_text()))
    secrets = {"VELODROME_REQUIREPASS": SECRET, "VELODROME_CLUSTER_SECRET": SECRET}
    nodes, pod = compose_settings({}), pod_settings(MANIFEST.read_text())
    chart_pod = pod_settings(render_chart("persistence.enabled=true,zones.enabled=true"))
    assert len(nodes) == 3, nodes
    for settings in [*nodes, *compose_settings(secrets), pod, chart_pod, pod_settings(render_chart(ALL_VALUES))]:
        command = [velodrome, "--check-config"]
        done = subprocess.run(command, env=image | settings, stdout=subprocess.PIPE, text=True, check=True)
        assert done.stdout.count("VELODROME_") == len(image | settings), f"{settings}: {done.stdout}"
    standalone = image | {"VELODROME_REQUIREPASS": SECRET}
    programs = [
        ("container/start.py", standalone),
        ("container/three.py", [image | settings for settings in nodes]),
        ("kubernetes/rollout.py", image | pod),
        ("kubernetes/rollout.py", image | chart_pod),
    ]
    for program, settings in programs:
        subprocess.run([SANDBOX, "python3", HERE / program, velodrome, json.dumps(settings)], check=True)


if __name__ == "__main__":
    check(os.path.abspath(sys.argv[1]))
    print("container checks passed")
