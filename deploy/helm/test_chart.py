"""What the chart renders, and which values it refuses. deploy/check.py runs these tests."""

import json
import pathlib
import re
import subprocess
import tomllib

import yaml

CHART = pathlib.Path(__file__).parent / "velodrome"
DEPLOY = CHART.parents[1]
VERSION = tomllib.loads((DEPLOY.parent / "Cargo.toml").read_text())["workspace"]["package"]["version"]
ON = {"enabled": True}
PROMETHEUS = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}
# Values that turn on every part of the chart.
ALL_VALUES = {
    "replicas": 5,
    "resources": {"limits": {"cpu": 4, "ephemeral-storage": "1Gi"}},
    "settings": {"maxclients": 1000000, "max_memory": "1gb"},
    "existingSecret": "mine",
    "users": {"shop": {"permissions": "-@all +get", "existingSecret": "shop", "passwordKey": "key"}},
    "persistence": ON | {"storageClass": "fast"},
    "tls": {"existingSecret": "certificate"},
    "service": {"type": "LoadBalancer", "annotations": {"a": "service"}, "loadBalancerSourceRanges": ["10.0.0.0/8"]},
    "networkPolicy": ON | {"metricsFrom": [PROMETHEUS]},
    "serviceMonitor": ON,
    "prometheusRule": ON,
    "backup": ON | {"destination": "s3://bucket/cache", "existingSecret": "s3", "extraArgs": ["--fuzzy"]},
    "jobs": {"resources": {"requests": {"cpu": "100m"}}, "podAnnotations": {"a": "job"}},
    "zones": ON,
    "commonLabels": {"team": "shop"},
    "annotations": {"a": "set"},
    "podAnnotations": {"a": "pod"},
    "podLabels": {"tier": "cache"},
    "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "rack"}]}},
    "priorityClassName": "high",
    "serviceAccountName": "cache",
    "extraEnv": [{"name": "VELODROME_TIMEOUT", "value": "60"}],
    "extraVolumes": [{"name": "extra", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "extra", "mountPath": "/extra"}],
}


def helm(values, *args):
    command = ["helm", *args, CHART, "--kube-version=1.35.0", "--values", "-"]
    return subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, check=False)


def render(values, name="velodrome", namespace="default"):
    done = helm(values, "template", "--is-upgrade", "--namespace", namespace, name)
    assert done.returncode == 0, f"{name} {values}: {done.stderr}"
    return list(yaml.safe_load_all(done.stdout))


def first(objects, kind):
    return next(it for it in objects if it["kind"] == kind)


def node_of(objects):
    return first(objects, "StatefulSet")["spec"]["template"]["spec"]["containers"][0]


def test_lint():
    done = helm(ALL_VALUES, "lint", "--strict")
    assert done.returncode == 0, done.stdout + done.stderr


def test_version_is_that_of_the_workspace():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == VERSION, chart
    for objects in (render({}), yaml.safe_load_all((DEPLOY / "kubernetes" / "velodrome.yaml").read_text())):
        assert node_of(objects)["image"] == f"velodrome:{VERSION}"


def test_every_release_name_gives_valid_names():
    for name in ("session-cache", "a" * 53, "a" * 44 + "-" + "b" * 6 + "-c", "1.cache", "123"):
        objects = render(ALL_VALUES, name, "n" * 63)
        for it in objects:
            len_max = 52 if it["kind"] in ("StatefulSet", "CronJob") else 63
            assert re.fullmatch(f"[a-z][a-z0-9-]{{0,{len_max - 2}}}[a-z0-9]", it["metadata"]["name"]), it["metadata"]
        assert "setHostnameAsFQDN" not in first(objects, "StatefulSet")["spec"]["template"]["spec"]


def test_wrong_values_are_named():
    for values, fragment in [
        ({"replicaCount": 5}, "replicaCount"),
        ({"persistence": {"enable": True}}, "enable"),
        ({"resources": {"limit": {}}}, "limit"),
        ({"settings": {"evicton": "lru"}}, "evicton"),
        ({"replicas": 2}, "replicas"),
        ({"memory": "2GB"}, "memory"),
        ({"users": {"shop": {}}}, "permissions"),
        ({"users": {"default": {"permissions": "+@all"}}}, "users.default"),
        ({"backup": ON}, "backup.destination"),
        ({"backup": ON | {"destination": "/backup"}}, "existingClaim"),
    ]:
        done = helm(values, "template", "velodrome")
        assert done.returncode != 0 and fragment in done.stderr, f"{values}: {done.stderr}"


def test_disk_and_shards_follow_the_resources():
    for values, disk, shards in [
        ({}, "1Gi", "2"),
        ({"persistence": ON}, "7Gi", "2"),
        ({"settings": {"save": "3600 1"}, "memory": "512Mi", "cores": 3}, "2Gi", "3"),
        ({"settings": {"appendonly": True}, "memory": 10**9}, "4Gi", "2"),
        ({"persistence": ON, "resources": {"requests": {"cpu": "4500m", "memory": "1.5Gi"}}}, "5Gi", "4"),
        ({"persistence": ON, "resources": {"limits": {"cpu": 0.5, "memory": "16Gi"}}}, "49Gi", "1"),
        ({"persistence": ON | {"size": "3Gi"}, "settings": {"shards": 5}}, "3Gi", "5"),
    ]:
        objects = render(values)
        (claim,) = first(objects, "StatefulSet")["spec"]["volumeClaimTemplates"]
        assert claim["spec"]["resources"]["requests"]["storage"] == disk, values
        assert {"name": "VELODROME_SHARDS", "value": shards} in node_of(objects)["env"], values


def test_alerts_match_the_scraped_job():
    rules = (DEPLOY / "prometheus" / "rules.yml").read_text()
    assert 'up{job="velodrome"}' in rules
    for values, job in [(ON, "velodrome"), (ON | {"job": "sessions"}, "sessions")]:
        objects = render({"serviceMonitor": values, "prometheusRule": ON}, "session-cache")
        assert first(objects, "PrometheusRule")["spec"] == yaml.safe_load(rules.replace('job="velodrome"', f'job="{job}"'))
        (endpoint,) = first(objects, "ServiceMonitor")["spec"]["endpoints"]
        assert endpoint["relabelings"] == [{"action": "replace", "targetLabel": "job", "replacement": job}]


def test_values_reach_their_objects():
    objects = render(ALL_VALUES)
    pods, service, node = first(objects, "StatefulSet"), first(objects, "Service"), node_of(objects)
    pod, job = pods["spec"]["template"], first(objects, "CronJob")["spec"]["jobTemplate"]["spec"]["template"]
    assert all(it["metadata"]["labels"]["team"] == "shop" for it in [*objects, pod, job])
    assert [it["metadata"]["annotations"]["a"] for it in (pods, pod, service, job)] == ["set", "pod", "service", "job"]
    assert pod["metadata"]["labels"]["tier"] == "cache" and service["spec"]["type"] == "LoadBalancer"
    assert all(pod["spec"][name] == ALL_VALUES[name] for name in ("affinity", "priorityClassName", "serviceAccountName"))
    assert ALL_VALUES["extraVolumes"][0] in pod["spec"]["volumes"]
    assert ALL_VALUES["extraVolumeMounts"][0] in node["volumeMounts"] and ALL_VALUES["extraEnv"][0] in node["env"]
    assert node["resources"]["requests"] == {"cpu": 4, "memory": "2Gi"}
    assert job["spec"]["containers"][0]["envFrom"] == [{"secretRef": {"name": "s3"}}]

    is_selected = lambda it, selector: selector.items() <= it["metadata"]["labels"].items()
    assert is_selected(pod, service["spec"]["selector"]) and not is_selected(job, service["spec"]["selector"])
    peers, clients, metrics = first(objects, "NetworkPolicy")["spec"]["ingress"]
    assert [is_selected(it, peers["from"][0]["podSelector"]["matchLabels"]) for it in (pod, job)] == [True, False]
    assert is_selected(job, clients["from"][0]["podSelector"]["matchLabels"])
    assert {it["port"] for it in clients["ports"]} == {6379, 16379, 11211, 8443}
    assert metrics == {"from": [PROMETHEUS], "ports": [{"port": 8080}]}
