"""Starts a real Kubernetes control plane, and is a client of its API. Needs a private network namespace."""

import base64
import http.client
import json
import os
import secrets
import ssl
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path

from clusters import until
from harness.features.helm_chart import TOOLS

PORT = 6443
CONTROLLERS = "statefulset,job,endpointslice,disruption,serviceaccount,garbagecollector,pvc-protection"
GROUPS = {"statefulsets": "apps/v1", "jobs": "batch/v1", "endpointslices": "discovery.k8s.io/v1"}


class ApiError(OSError):
    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status}: {text}")
        self.status = status


def path_of(resource: str, namespace: str = "", name: str = "") -> str:
    prefix = f"/apis/{GROUPS[resource]}" if resource in GROUPS else "/api/v1"
    return "/".join(filter(None, [prefix, namespace and f"namespaces/{namespace}", resource, name]))


class Api:
    """etcd, kube-apiserver and kube-controller-manager. They end with the PID namespace."""

    def __init__(self, folder: Path, address: str) -> None:
        folder.mkdir()
        self.folder, self.token = folder, secrets.token_hex(16)
        self.start("etcd", f"--data-dir={folder}/etcd", "--unsafe-no-fsync")
        self.start_api_server(address)
        certificate = folder / "certificates/apiserver.crt"
        self.tls = until(lambda: ssl.create_default_context(cafile=certificate), "the API server's certificate", 120)
        until(lambda: self.get(path_of("namespaces", name="default")), "the API server", 180)
        cluster = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": str(certificate)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        kubeconfig = folder / "kubeconfig"
        kubeconfig.write_text(json.dumps(config))
        os.environ |= {"KUBECONFIG": str(kubeconfig), "KUBECACHEDIR": str(folder / "cache")}
        options = [f"--kubeconfig={kubeconfig}", f"--controllers={CONTROLLERS}", "--leader-elect=false"]
        self.start("kube-controller-manager", *options, "--secure-port=0")

    def start(self, program: str, *options: str) -> None:
        with (self.folder / f"{program}.log").open("wb") as log:
            subprocess.Popen([TOOLS / program, *options], stdout=log, stderr=log)

    def start_api_server(self, address: str) -> None:
        key, tokens = self.folder / "accounts.key", self.folder / "tokens.csv"
        subprocess.run(["openssl", "ecparam", "-genkey", "-name", "prime256v1", "-noout", "-out", key], check=True)
        tokens.write_text(f"{self.token},test,test,system:masters\n")
        self.start(
            "kube-apiserver",
            "--etcd-servers=http://localhost:2379",
            # The cache needs progress notifications, which etcd 3.4.16 does not send on request.
            "--watch-cache=false",
            f"--advertise-address={address}",
            "--bind-address=127.0.0.1",
            f"--secure-port={PORT}",
            f"--cert-dir={self.folder}/certificates",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--service-account-issuer=test",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )

    def open(self, method: str, path: str, body: dict | None = None) -> http.client.HTTPResponse:
        connection = http.client.HTTPSConnection("127.0.0.1", PORT, context=self.tls)
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind, "Connection": "close"}
        connection.request(method, path, body and json.dumps(body), headers)
        response = connection.getresponse()
        if response.status >= 300:
            raise ApiError(response.status, response.read().decode())
        return response

    def call(self, method: str, path: str, body: dict | None = None) -> dict:
        with self.open(method, path, body) as response:
            return json.load(response)

    def get(self, path: str) -> dict | None:
        try:
            return self.call("GET", path)
        except ApiError as error:
            if error.status != 404:
                raise
            return None

    def data(self, namespace: str, kind: str, name: str) -> dict[str, str] | None:
        """The decoded data of a "ConfigMap" or "Secret"."""
        found = self.get(path_of(f"{kind.lower()}s", namespace, name))
        if found is None or kind == "ConfigMap":
            return found and found["data"]
        return {key: base64.b64decode(value).decode() for key, value in found["data"].items()}

    def watch(self, resource: str, on_change: Callable[[], None]) -> dict[str, dict]:
        """Returns all objects of a kind by their uid, and keeps that dictionary up to date."""
        objects = {}

        def follow() -> None:
            with self.open("GET", f"{path_of(resource)}?watch=true&timeoutSeconds=86400") as events:
                for event in map(json.loads, events):
                    uid = event["object"]["metadata"]["uid"]
                    objects[uid] = event["object"]
                    if event["type"] == "DELETED":
                        del objects[uid]
                    on_change()
            raise ConnectionError(f"the watch of {resource} has ended")

        threading.Thread(target=follow, daemon=True).start()
        return objects
