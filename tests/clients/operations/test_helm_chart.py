"""The Helm chart, without Kubernetes: what it refuses, what it renders, and that the server accepts its parameters."""

import json
import subprocess
import tomllib

import pytest
import yaml
from conftest import binary
from harness.features.helm_chart import CHART, ROOT, HelmError, helm, render
from harness.features.helm_values import EVERYTHING, JOINING, command, pod_of

pytestmark = pytest.mark.trefoil

PEERS = "db-peers.prod.svc.cluster.local"


def test_the_chart_passes_lint_and_has_the_version_of_the_workspace():
    helm("lint", "--strict", "--kube-version=1.35.0", CHART, values=EVERYTHING)
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert chart["version"] == chart["appVersion"] == version


@pytest.mark.parametrize(
    "values, reason",
    [
        ({"replica": 5}, "'replica' not allowed"),
        ({"tls": {"client": {"enabled": True}}}, "'enabled' not allowed"),
        ({"mode": "sentinel"}, "/mode"),
        ({"replicas": 2}, "/replicas"),
        ({"parameters": {"load-balanced": False}}, "got boolean"),
        ({"backup": {"to": "s3://key:secret@bucket"}}, "/backup/to"),
        ({"backup": {"to": "/data/backups"}}, "/backup/to"),
        ({"updateStrategy": {"rollingUpdate": {"maxUnavailable": 2}}}, "'maxUnavailable' not allowed"),
        ({"fullnameOverride": "d" * 53}, "at most 52"),
        ({"fullnameOverride": "1db"}, "must start with a letter"),
        ({"mode": "leaderless", "shards": 2}, "shards needs mode single-leader"),
        ({"mode": "leaderless", "replicas": 33}, "at most 32 nodes"),
        ({"region": "eu"}, "need mode multi-leader"),
        ({"mode": "multi-leader"}, "needs a region"),
        ({"mode": "multi-leader", "region": "eu"}, "must end with the region"),
        (JOINING | {"auth": {}}, "needs the password and peer secret of the others"),
        (JOINING | {"networkPolicy": {}}, "would block the other regions"),
        ({"monitoring": {"serviceMonitor": {"enabled": True}}}, "would block Prometheus"),
        ({"service": {"type": "LoadBalancer"}}, "would block the clients"),
        ({"zones": {"enabled": True}}, "needs Kubernetes 1.35"),
        ({"tls": {"client": {"requireCertificates": True}}}, "needs tls.client.existingSecret"),
        ({"auth": {"peerSecretKey": "password"}}, "must differ"),
        ({"auth": {"peerSecretKey": "password-alternate"}}, "must differ by more than -alternate"),
        ({"auth": {"admin": {"user": "ops"}}}, "Set both auth.admin.user and"),
        ({"backup": {"to": "/backups/a"}}, "needs backup.existingClaim"),
        ({"restore": {"point": "time=10m"}}, "needs restore.from"),
        ({"terminationGracePeriodSeconds": 10}, "so that a leader can hand over"),
        ({"parameters": {"join": "elsewhere:7379"}}, "the chart decides it"),
        ({"parameters": {"data-dir": "/tmp"}}, "the chart decides it"),
        ({"parameters": {"requirepass": "visible"}}, "would show a secret"),
    ],
    ids=lambda it: it if isinstance(it, str) else "",
)
def test_values_that_cannot_work_are_refused(values, reason):
    with pytest.raises(HelmError, match=reason):
        render(values, version="1.34.0")


def test_the_image_has_no_default():
    with pytest.raises(HelmError, match="image.repository is required"):
        helm("template", "db", CHART, "--kube-version=1.35.0")


def test_the_longest_name_fits_everywhere():
    objects = render(EVERYTHING, name="d" * 52)
    assert max(len(it["metadata"]["name"]) for it in objects.values()) <= 63


def test_the_defaults_are_secure():
    objects = render({})
    for pod in (pod_of(objects["StatefulSet/db"]), pod_of(objects["Job/db-scale"]), objects["Pod/db-test"]["spec"]):
        assert (pod["automountServiceAccountToken"], pod["enableServiceLinks"]) == (False, False)
        (container,) = pod["containers"]
        assert pod["securityContext"]["runAsNonRoot"] and container["securityContext"]["readOnlyRootFilesystem"]
        assert list(container["resources"]["limits"]) == ["memory"]
    secret = objects["Secret/db-auth"]
    assert secret["immutable"] and secret["metadata"]["annotations"] == {"helm.sh/resource-policy": "keep"}
    assert len(set(secret["data"].values()) | set(render({})["Secret/db-auth"]["data"].values())) == 4
    assert [port["port"] for port in objects["Service/db"]["spec"]["ports"]] == [6379]
    rules = objects["NetworkPolicy/db"]["spec"]["ingress"]
    assert [[port["port"] for port in rule["ports"]] for rule in rules] == [[6379, 7379], [6379]]
    assert rules[0]["from"][0]["podSelector"]["matchLabels"]["app.kubernetes.io/instance"] == "db"
    # A rule without sources would admit everybody.
    closed = render({"networkPolicy": {"clientsFrom": []}})["NetworkPolicy/db"]["spec"]["ingress"]
    assert closed == rules[:1]


def pods_of(objects):
    """The pods of the servers, the scale hook and `helm test`."""
    return [*(objects[name]["spec"]["template"] for name in ("StatefulSet/db", "Job/db-scale")), objects["Pod/db-test"]]


@pytest.mark.parametrize(
    "is_openshift, values, ids",
    [
        (False, {}, [65532] * 3),
        (False, {"assignedIds": True}, [None] * 3),
        (True, {}, [None] * 3),
        (True, {"assignedIds": False}, [65532] * 3),
        (True, {"podSecurityContext": {"fsGroup": 1000680000}}, [None, None, 1000680000]),
    ],
)
def test_pods_ask_for_no_ids_where_the_platform_assigns_them(is_openshift, values, ids):
    options = ["--api-versions=security.openshift.io/v1"] if is_openshift else []
    for pod in pods_of(render(values, *options)):
        context = pod["spec"]["securityContext"]
        assert [context.get(name) for name in ("runAsUser", "runAsGroup", "fsGroup")] == ids
        assert context["runAsNonRoot"]


def test_pods_ask_for_native_sidecars_and_hooks_can_leave_the_mesh():
    istio, linkerd = "sidecar.istio.io/nativeSidecar", "config.beta.linkerd.io/proxy-enable-native-sidecar"
    for pod in pods_of(render({})):
        assert [pod["metadata"]["annotations"][name] for name in (istio, linkerd)] == ["true", "true"]
    values = {"podAnnotations": {istio: "false", "mesh": "on"}, "podLabels": {"mesh": "on"}}
    values |= {"hookPodAnnotations": {"mesh": "off"}, "hookPodLabels": {"mesh": "off"}}
    for pod, mesh in zip(pods_of(render(values)), ["on", "off", "off"], strict=True):
        annotations, labels = pod["metadata"]["annotations"], pod["metadata"]["labels"]
        assert (annotations[istio], annotations["mesh"], labels["mesh"]) == ("false", mesh, mesh)


@pytest.mark.parametrize(
    "auth, login",
    [
        ({"existingSecret": "own", "passwordKey": "word"}, (None, "own", "word")),
        ({"admin": {"user": "ops", "existingSecret": "login"}}, ("ops", "login", "password")),
    ],
)
def test_tools_read_their_password_from_a_file_that_follows_its_secret(auth, login):
    objects = render({"auth": auth})
    for pod in (it["spec"] for it in pods_of(objects)):
        _, variables = command(pod, objects)
        folder, file = variables["TREFOIL_PASSWORD_FILE"].rsplit("/", 1)
        (mount,) = (it for it in pod["containers"][0]["volumeMounts"] if it["mountPath"] == folder)
        (secret,) = (it["secret"] for it in pod["volumes"] if it["name"] == mount["name"])
        (item,) = secret["items"]
        assert (variables.get("TREFOIL_USERNAME"), secret["secretName"], item["key"]) == login
        assert item["path"] == file and "TREFOIL_PASSWORD" not in variables


def test_servers_read_the_backup_keys_from_files_that_follow_their_secret():
    objects = render({"backup": {"to": "s3://bucket/prod", "credentialsSecret": "s3"}})
    pod = pods_of(objects)[0]["spec"]
    container = pod["containers"][0]
    (folder,) = (it["value"] for it in container["env"] if it["name"] == "BACKUP_CREDENTIALS_DIR")
    (mount,) = (it for it in container["volumeMounts"] if it["mountPath"] == folder)
    assert [it["secret"]["secretName"] for it in pod["volumes"] if it["name"] == mount["name"]] == ["s3"]


def test_the_values_that_an_upgrade_reuses_from_release_0_3_render_like_the_defaults():
    reused = dict.fromkeys(["assignedIds", "clusterName", "hookPodLabels", "hookPodAnnotations"])
    reused |= {"auth": {"admin": None}, "parameters": {"enable-debug-command": "local"}}
    pods = pods_of(render(reused))
    assert pods == pods_of(render({}))
    assert "--enable-debug-command=no" in pods[0]["spec"]["containers"][0]["args"]


@pytest.mark.parametrize(
    "values, names",
    [({}, ["prod/db"]), ({"clusterName": ""}, []), (JOINING, []), (JOINING | {"clusterName": "007"}, ["007"])],
)
def test_a_cluster_is_named_after_its_release_unless_it_can_have_several(values, names):
    arguments = pod_of(render(values)["StatefulSet/db"])["containers"][0]["args"]
    assert [word.split("=")[1] for word in arguments if word.startswith("--cluster-name=")] == names


def test_only_servers_get_client_traffic_and_count_for_the_budget():
    objects = render(EVERYTHING)
    templates = [objects["StatefulSet/db"]["spec"]["template"], objects["Job/db-scale"]["spec"]["template"]]
    labels = [it["metadata"]["labels"] for it in [*templates, objects["Pod/db-test"]]]
    selectors = [objects[f"Service/{name}"]["spec"]["selector"] for name in ("db", "db-peers")]
    for selector in [*selectors, objects["PodDisruptionBudget/db"]["spec"]["selector"]["matchLabels"]]:
        assert [selector.items() <= it.items() for it in labels] == [True, False, False]
    assert all(it["metadata"]["labels"]["team"] == "storage" for it in [*objects.values(), *templates])


@pytest.mark.parametrize(
    "base, change",
    [({}, {"replicas": 5}), ({}, {"shards": 3}), ({}, {"restore": {"from": "s3://b"}}), (JOINING, {"join": []})],
)
def test_scaling_and_other_changes_for_empty_nodes_restart_no_pod(base, change):
    before, after = (render(values)["StatefulSet/db"]["spec"] for values in (base, base | change))
    assert before | {"replicas": None} == after | {"replicas": None}


def test_founding_a_cluster_takes_all_pods_and_a_joining_region_cannot():
    own = [f"{host}:7379" for host in [PEERS, *(f"db-{number}.{PEERS}" for number in range(3))]]
    for values, seeds, expected in [
        ({"replicas": 5}, own, 5),
        ({"shards": 30}, own, 64),
        (JOINING, JOINING["join"] + own, 64),
    ]:
        data = render(values)["ConfigMap/db-topology"]["data"]
        assert (data["TREFOIL_JOIN"].split(), int(data["TREFOIL_BOOTSTRAP_EXPECT"])) == (seeds, expected)


def test_without_lookup_the_scale_hook_needs_the_cluster_only_if_the_size_changes():
    wanted = render({"replicas": 4})
    hooks = {name: it for name, it in wanted.items() if "pre-upgrade" in str(it["metadata"].get("annotations"))}
    job = pod_of(hooks["Job/db-scale"])
    # Argo CD's first sync, and one that keeps the size.
    for installed in ({}, wanted):
        arguments, variables = command(job, installed | hooks)
        assert subprocess.run([binary(), *arguments], env=variables, capture_output=True).returncode == 0
    arguments, _ = command(job, render({"replicas": 5}) | hooks)
    assert arguments[:5] == ["cluster", "scale", "--prefix=db-", "--nodes=4", "--shards=1"]
    assert "--grace=13" in arguments


def test_a_packaged_chart_has_the_shipped_rules_and_dashboard(tmp_path):
    helm("package", CHART, "--destination", tmp_path)
    objects = render(EVERYTHING, chart=next(tmp_path.glob("*.tgz")))
    shipped = ROOT / "packaging/monitoring"
    assert objects["PrometheusRule/db"]["spec"] == yaml.safe_load((shipped / "alerts.yml").read_text())
    dashboard = objects["ConfigMap/db-dashboard"]["data"]["trefoil.json"]
    assert json.loads(dashboard) == json.loads((shipped / "grafana-dashboard.json").read_text())
    monitor = objects["ServiceMonitor/db"]["spec"]
    assert monitor["selector"]["matchLabels"].items() <= objects["Service/db-peers"]["metadata"]["labels"].items()


def test_as_a_subchart_it_leaves_the_release_name_to_its_parent(tmp_path):
    (tmp_path / "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 1.0.0}")
    (tmp_path / "values.yaml").write_text("trefoil: {image: {repository: trefoil}}")
    helm("package", CHART, "--destination", tmp_path / "charts")
    assert "Service/shop-trefoil" in render({}, name="shop", chart=tmp_path)
