"""Checks compose.yaml and the container files, the manifest and the Helm chart, without a Docker daemon.

The files must be valid, nodes must accept their settings, a node must run in a container, a StatefulSet must survive
a rolling update, and the chart must work in a real Kubernetes API server.

    python deploy/check.py VELODROME        as root; `.ci/run containers` installs what it needs
"""

import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile

import yaml
from helm import test_chart

HERE = pathlib.Path(__file__).parent
MANIFEST = HERE / "kubernetes" / "velodrome.yaml"
SANDBOX = HERE.parent / "tests" / "lib" / "sandbox"
# Stands in for the secrets that the operator supplies.
SECRET = "0123456789abcdef"
# The ports that clients of the caches Velodrome replaces connect to.
DROP_IN_PORTS = {3000, 3001, 3002, 3003, 8080, 8081, 8082}


def compose_settings(secrets):
    """The environment of each Velodrome service."""
    command = ["docker-compose", "--env-file", os.devnull, "--profile", "monitoring", "config", "--format", "json"]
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
    return [node["environment"] for node in nodes]


def pod_settings(documents):
    """Validates the objects of a manifest, and returns the environment of its pods."""
    # The validator has no schemas of custom resources.
    documents = [it for it in documents if not it["apiVersion"].startswith("monitoring.coreos.com/")]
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
    nodes, pod = compose_settings({}), pod_settings(yaml.safe_load_all(MANIFEST.read_text()))
    for name, test in vars(test_chart).items():
        if name.startswith("test_"):
            test()
    chart_pods = [pod_settings(test_chart.render(values)) for values in ({}, test_chart.ALL_VALUES)]
    assert len(nodes) == 3, nodes
    protected_nodes = compose_settings(secrets)
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run([HERE / "container" / "certificates", directory], check=True)
        for settings in [*nodes, *protected_nodes, pod, *chart_pods]:
            env = {name: re.sub("^/tls/", f"{directory}/", value) for name, value in (image | settings).items()}
            done = subprocess.run([velodrome, "--check-config"], env=env, stdout=subprocess.PIPE, text=True, check=True)
            assert done.stdout.count("VELODROME_") == sum(map(bool, env.values())), f"{settings}: {done.stdout}"
    standalone = image | {"VELODROME_REQUIREPASS": SECRET}
    programs = [
        ("container/start.py", standalone),
        ("container/three.py", [[image | it for it in each] for each in (nodes, protected_nodes)]),
        ("kubernetes/rollout.py", image | pod),
        ("kubernetes/test_install.py", image),
    ]
    for program, settings in programs:
        subprocess.run([SANDBOX, "python3", HERE / program, velodrome, json.dumps(settings)], check=True)


if __name__ == "__main__":
    check(os.path.abspath(sys.argv[1]))
    print("container checks passed")
