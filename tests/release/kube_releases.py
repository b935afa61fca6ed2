"""A Kubernetes cluster for one test, and the releases of the chart in it."""

import json
import os
import ssl
import threading
import traceback
import urllib.request
from base64 import b64encode
from pathlib import Path

import redis
from clusters import until
from harness.features.helm_chart import CHART, helm
from kube_api import Api, path_of
from kube_network import DOMAIN, HOST, Network, create_bridge
from kubelet import Kubelet
from redis.backoff import NoBackoff
from redis.retry import Retry

ROLLOUT_SECONDS = 400


class Kubernetes:
    """Takes over the namespaces that `run_isolated` has created."""

    def __init__(self, folder: Path) -> None:
        threading.excepthook = abort
        os.environ |= {f"HELM_{kind}_HOME": str(folder / "helm") for kind in ("CACHE", "CONFIG", "DATA")}
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[name]
        create_bridge(folder)
        self.folder = folder
        self.api = Api(folder / "control-plane", HOST)
        self.network = Network(self.api)
        self.kubelet = Kubelet(folder, self.api, self.network)

    def create_namespace(self, name: str) -> None:
        """The API server refuses any Pod in it that violates the restricted Pod Security level."""
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.api.call("POST", path_of("namespaces"), {"metadata": {"name": name, "labels": labels}})
        until(lambda: self.api.get(path_of("serviceaccounts", name, "default")), "the default account", 120)

    def create_secret(self, namespace: str, name: str, data: dict[str, str]) -> None:
        self.api.call("POST", path_of("secrets", namespace), {"metadata": {"name": name}, "stringData": data})

    def pretend_openshift(self) -> None:
        """Registers the API group by which the chart detects OpenShift."""
        group, plural = "security.openshift.io", "securitycontextconstraints"
        version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
        names = {"plural": plural, "kind": "SecurityContextConstraints"}
        spec = {"group": group, "scope": "Cluster", "names": names, "versions": [version]}
        definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
        self.api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
        until(lambda: group in [it["name"] for it in self.api.get("/apis")["groups"]], "the API group", 120)

    def print_logs(self) -> None:
        for log in sorted((self.folder / "logs").iterdir()):
            print(f"--- {log}", *log.read_text(errors="replace").splitlines()[-25:], sep="\n")


def abort(failure: threading.ExceptHookArgs) -> None:
    """Fails the test at once if a part of the cluster has failed."""
    traceback.print_exception(failure.exc_value)
    os._exit(1)


class Release(redis.CredentialProvider):
    """`tls` holds redis-py's arguments for a release with client TLS."""

    def __init__(self, cluster: Kubernetes, namespace: str, name: str, values: dict, tls: dict | None = None) -> None:
        self.cluster, self.api, self.namespace, self.name = cluster, cluster.api, namespace, name
        self.values, self.tls = values, tls or {}
        self.user = "default"
        self.host = f"{name}.{namespace}.{DOMAIN}"
        self.peers = f"{name}-peers.{namespace}.{DOMAIN}"

    def get_credentials(self) -> tuple[str, str]:
        return self.user, self.secrets["password"]

    def helm(self, command: str, *words: object, values: dict | None = None) -> str:
        print(f"helm {command} {self.name}", values or "", flush=True)
        options = [f"--namespace={self.namespace}", f"--timeout={ROLLOUT_SECONDS}s"]
        return helm(command, self.name, *words, *options, values=values)

    def install(self) -> None:
        self.helm("install", CHART, values=self.values)
        secret = self.values.get("auth", {}).get("existingSecret", f"{self.name}-auth")
        self.secrets = self.api.data(self.namespace, "Secret", secret)

    def upgrade(self, **changes: object) -> None:
        self.helm("upgrade", CHART, values=self.values | changes)
        self.values = self.values | changes

    def get(self, resource: str, name: str) -> dict | None:
        return self.api.get(path_of(resource, self.namespace, name))

    def delete(self, resource: str, name: str) -> None:
        self.api.call("DELETE", path_of(resource, self.namespace, name))

    def pods(self) -> dict[str, dict]:
        """The server Pods, by name."""
        pods = [it for it in self.cluster.kubelet.pods.copy().values() if it["spec"].get("subdomain")]
        pods = [it for it in pods if f"{it['spec']['subdomain']}.{it['metadata']['namespace']}.{DOMAIN}" == self.peers]
        return {pod["metadata"]["name"]: pod for pod in pods}

    def uids(self) -> dict[str, str]:
        return {name: pod["metadata"]["uid"] for name, pod in self.pods().items()}

    def ready_pods(self) -> list[str]:
        def is_ready(pod: dict) -> bool:
            conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
            return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]

        return sorted(name for name, pod in self.pods().items() if is_ready(pod))

    def is_rolled_out(self) -> bool:
        found = self.get("statefulsets", self.name)
        status, replicas = found["status"], found["spec"]["replicas"]
        counts = {status.get("replicas"), status.get("updatedReplicas"), len(self.ready_pods())}
        return status.get("observedGeneration") == found["metadata"]["generation"] and counts == {replicas}

    def wait_healthy(self) -> None:
        """Waits for the StatefulSet, and then runs the chart's own test."""
        until(self.is_rolled_out, f"the rollout of {self.name}", ROLLOUT_SECONDS)
        self.helm("test")

    def crash(self, pod: str) -> None:
        uid = self.uids()[pod]
        self.cluster.kubelet.workers[uid].crash()
        until(lambda: self.uids().get(pod, uid) != uid, f"a new Pod {pod}", ROLLOUT_SECONDS)

    def exec(self, pod: str, *arguments: str) -> str:
        container = until(lambda: getattr(self.cluster.kubelet.workers.get(self.uids().get(pod)), "container", None))
        return container.exec(*arguments)

    def status(self) -> dict:
        """The status model, from the HTTP port of the first Pod."""
        scheme = "https" if self.tls else "http"
        request = urllib.request.Request(f"{scheme}://{self.name}-0.{self.peers}:8379/api/status")
        request.add_header("Authorization", "Basic " + b64encode(":".join(self.get_credentials()).encode()).decode())
        with urllib.request.urlopen(request, timeout=30, context=ssl._create_unverified_context()) as response:
            return json.load(response)

    def client(self, pod: str | None = None) -> redis.Redis:
        """A plain client of the Service, or of one Pod. It does not retry."""
        host = f"{pod}.{self.peers}" if pod else self.host
        if pod:
            # The cached answer may be the address of an earlier Pod.
            self.cluster.network.cache[host] = (0, [])
        options = {"socket_connect_timeout": 5, "socket_timeout": 30, "retry": Retry(NoBackoff(), 0)}
        return redis.Redis(host, credential_provider=self, decode_responses=True, **options, **self.tls)
