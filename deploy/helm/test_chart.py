"""What the chart renders, and which values it refuses. deploy/check.py runs these tests."""

import json
import pathlib
import re
import subprocess
import tempfile
import tomllib

import yaml

CHART = pathlib.Path(__file__).parent / "velodrome"
DEPLOY = CHART.parents[1]
VERSION = tomllib.loads((DEPLOY.parent / "Cargo.toml").read_text())["workspace"]["package"]["version"]
ON = {"enabled": True}
PROMETHEUS = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}
ROLE = {"eks.amazonaws.com/role-arn": "arn:aws:iam::123456789012:role/backup"}
S3_ACCESS = {"serviceAccount": {"annotations": ROLE}, "caBundle": {"existingConfigMap": "trust"}}
# Values that turn on every part of the chart.
ALL_VALUES = {
    "replicas": 5,
    "resources": {"limits": {"cpu": 4, "ephemeral-storage": "1Gi"}},
    "settings": {"maxclients": 1000000, "max_memory": "1gb", "sentinel-tls-port": 26379},
    "existingSecret": "mine",
    "users": {"shop": {"permissions": "-@all +get", "existingSecret": "shop", "passwordKey": "key"}},
    "persistence": ON | {"storageClass": "fast"},
    "tls": {"existingSecret": "certificate"},
    "service": {"type": "LoadBalancer", "annotations": {"a": "service"}, "loadBalancerSourceRanges": ["10.0.0.0/8"]},
    "networkPolicy": ON | {"metricsFrom": [PROMETHEUS]},
    "serviceMonitor": ON,
    "prometheusRule": ON,
    "backup": ON | {"destination": "s3://bucket/cache", "existingSecret": "s3", "extraArgs": ["--fuzzy"]} | S3_ACCESS,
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


def backup_pods(objects):
    return [it["spec"]["jobTemplate"]["spec"]["template"]["spec"] for it in objects if it["kind"] == "CronJob"]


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
        (ALL_VALUES | {"backup": ALL_VALUES["backup"] | {"serviceAccount": {"name": "a", "annotations": ROLE}}}, "omit `name`"),
        ({"restore": {"source": "s3://b"}, "backup": {"caBundle": {"existingConfigMap": "a", "existingSecret": "b"}}}, "not both"),
        ({"restore": {"source": "bucket/cache"}}, "restore.source"),
        ({"settings": {"max-memory": "6gb"}}, "6gb does not fit into a pod of 2Gi"),
        ({"settings": {"maxmemory": "2.5Gi"}}, "does not fit"),
        ({"settings": {"max_memory_mb": 2048}}, "does not fit"),
        ({"settings": {"max-memory": 3 * 10**9}}, "does not fit"),
        ({"extraEnv": [{"name": "VELODROME_MAX_MEMORY", "value": "3G"}]}, "does not fit"),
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
    (source,) = yaml.safe_load((DEPLOY / "prometheus" / "rules.yml").read_text())["groups"]
    for values, job in [(ON, "velodrome"), (ON | {"job": "sessions"}, "sessions")]:
        objects = render({"serviceMonitor": values, "prometheusRule": ON}, "session-cache")
        (group,) = first(objects, "PrometheusRule")["spec"]["groups"]
        own = f'{{job="{job}", namespace=~"default", pod=~"session-cache-[0-9]+"'
        for rule, original in zip(group["rules"], source["rules"], strict=True):
            assert (rule["alert"], rule["annotations"]) == (original["alert"], original["annotations"])
            assert rule["expr"].count(own) == len(re.findall(r"\b(up|velodrome_\w+)\b", original["expr"])), rule
            assert not re.search(r"\bby \((?!namespace)", original["expr"]), original
        (endpoint,) = first(objects, "ServiceMonitor")["spec"]["endpoints"]
        assert endpoint["relabelings"] == [{"action": "replace", "targetLabel": "job", "replacement": job}]


def test_a_release_alerts_only_for_its_own_pods():
    """The pods of shop/cache are deleted, while two other releases go on with a full disk."""
    series = []
    for namespace, name, values in [("shop", "cache", "1 stale"), ("shop", "cache-2", "1 1 1"), ("blog", "cache", "1 1 1")]:
        target = f'job="velodrome", namespace="{namespace}", pod="{name}-0", instance="{namespace}/{name}"'
        names = [f"up{{{target}}}", f'velodrome_alert_firing{{{target}, alert="disk-full"}}']
        series += [{"series": it, "values": values} for it in names]
    labels = 'alertstate="firing", severity="critical", job="velodrome", namespace="shop", release="cache"'
    checks = [
        {"expr": "ALERTS", "eval_time": time, "exp_samples": [{"labels": f"ALERTS{{{labels}, {alert}}}", "value": 1}]}
        for time, alert in [
            ("0m", 'alertname="DiskFull", instance="shop/cache"'),
            ("2m", 'alertname="AllNodesDown"'),
            ("61m", 'alertname="AllNodesDown"'),
        ]
    ]
    test = {"rule_files": ["rules.yml"], "tests": [{"interval": "1m", "input_series": series, "promql_expr_test": checks}]}
    for monitor in (ON, {}):
        rules = first(render({"serviceMonitor": monitor, "prometheusRule": ON}, "cache", "shop"), "PrometheusRule")
        with tempfile.TemporaryDirectory() as directory:
            pathlib.Path(directory, "rules.yml").write_text(yaml.safe_dump(rules["spec"]))
            pathlib.Path(directory, "test.yml").write_text(yaml.safe_dump(test))
            subprocess.run(["promtool", "test", "rules", "test.yml"], cwd=directory, check=True)


def test_memory_limits_that_fit_are_accepted():
    for size in ("auto", "50%", 0, "1.5Gi", "1900m"):
        render({"settings": {"max-memory": size}})


def test_ports_of_the_settings_are_reachable():
    settings = {"sentinel_port": 26379, "sentinel-tls-port": 0, "cluster-port": 7000, "port-per-core": True}
    objects = render({"settings": settings, "networkPolicy": ON})
    assert {"name": "sentinel", "containerPort": 26379} in node_of(objects)["ports"]
    for service in (it for it in objects if it["kind"] == "Service"):
        assert service["spec"]["ports"][-1] == {"name": "sentinel", "port": 26379, "targetPort": "sentinel"}
    _, clients = first(objects, "NetworkPolicy")["spec"]["ingress"]
    assert clients["ports"][3:] == [{"port": 7000}, {"port": 27900, "endPort": 27901}, {"port": 26379}]


def test_restore_reads_where_backups_go_and_never_starts_by_itself():
    store = {"destination": "s3://b/c", "existingSecret": "s3", "extraArgs": ["--fuzzy", "--s3-region", "auto"]}
    for values, args in [
        ({"backup": ON | store}, ["s3://b/c", "--s3-region=auto"]),
        ({"backup": ON | store | {"extraArgs": ["--s3-addressing=virtual"]}}, ["s3://b/c", "--s3-addressing=virtual"]),
        ({"backup": store, "restore": {"source": "s3://d", "extraArgs": ["--s3-region=eu"]}}, ["s3://d", "--s3-region=eu"]),
    ]:
        jobs = {it["metadata"]["name"]: it["spec"] for it in render(values) if it["kind"] == "CronJob"}
        assert all(it["jobTemplate"]["spec"]["activeDeadlineSeconds"] == 21600 for it in jobs.values())
        assert jobs["velodrome-restore"]["suspend"]
        (container,) = jobs["velodrome-restore"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
        assert container["args"] == ["cluster", "restore", *args, "--connect", "velodrome:6379"]
        assert container["envFrom"] == [{"secretRef": {"name": "s3"}}]


def test_only_backup_and_restore_have_the_identity_for_the_store():
    backup = ON | {"destination": "s3://b/c"}
    for nodes, account, expected, created in [
        ("", {}, "velodrome-backup", [{}]),
        ("cache", {"annotations": ROLE}, "velodrome-backup", [ROLE]),
        ("cache", {"name": "mine"}, "mine", []),
        ("cache", {}, "cache", []),
    ]:
        objects = render({"serviceAccountName": nodes, "backup": backup | {"serviceAccount": account}})
        accounts = [it["metadata"] for it in objects if it["kind"] == "ServiceAccount"]
        assert [(it["name"], it["annotations"]) for it in accounts] == [(expected, it) for it in created], accounts
        assert [pod["serviceAccountName"] for pod in backup_pods(objects)] == [expected] * 2
        others = [it["spec"]["template"]["spec"] for it in objects if it["kind"] in ("StatefulSet", "Job")]
        assert {pod.get("serviceAccountName", "") for pod in others} == {nodes}


def test_ca_bundle_is_mounted_beside_other_volumes():
    for value, kind in ("existingConfigMap", "configMap"), ("existingSecret", "secret"):
        backup = ON | {"destination": "s3://b/c", "existingClaim": "backups", "caBundle": {value: "trust", "key": "all.pem"}}
        for pod in backup_pods(render({"backup": backup, "tls": {"existingSecret": "certificate"}})):
            (container,), volumes = pod["containers"], {it["name"]: it for it in pod["volumes"]}
            mounts = {it["mountPath"]: volumes[it["name"]] for it in container["volumeMounts"]}
            (path,) = [pathlib.Path(it["value"]) for it in container["env"] if it["name"] == "AWS_CA_BUNDLE"]
            source = {kind: {"name": "trust", "items": [{"key": "all.pem", "path": path.name}]}}
            assert mounts.pop(str(path.parent))["projected"]["sources"] == [source] and set(mounts) == {"/backup", "/tls"}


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
    assert {it["port"] for it in clients["ports"]} == {6379, 16379, 11211, 8443, 26379}
    assert metrics == {"from": [PROMETHEUS], "ports": [{"port": 8080}]}
