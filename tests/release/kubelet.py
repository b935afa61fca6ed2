"""Stands in for the scheduler and the kubelets: binds each Pod, runs its container and probes, and reports its status.

It implements what the chart uses. No real kubelet runs, because one would change the machine's kernel settings.
"""

import contextlib
import functools
import http.client
import random
import signal
import subprocess
import threading
import time
from pathlib import Path

from harness.features.helm_chart import MissingSource, command_of
from kube_api import Api, ApiError, path_of
from kube_container import Container, build_image
from kube_network import Network

ZONES = ["a", "b", "c"]
ZONE_LABEL = "topology.kubernetes.io/zone"
TICK_SECONDS = 0.2
RESTART_SECONDS = 3
# Attaching a volume takes time, in which the other members notice that a node is away.
ATTACH_SECONDS = 4
# Each Pod gets a changed Secret at a time of its own.
REFRESH_SECONDS = (2, 10)


def timestamp() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


class Kubelet:
    """`unschedulable` holds the names of Pods that stay Pending. `faults` lists every unclean end of a server."""

    def __init__(self, folder: Path, api: Api, network: Network) -> None:
        self.folder, self.api, self.network = folder, api, network
        (folder / "logs").mkdir()
        self.image = build_image(folder / "image")
        self.unschedulable: set[str] = set()
        self.faults: list[str] = []
        self.workers: dict[str, PodWorker] = {}
        for zone in ZONES:
            metadata = {"name": f"node-{zone}", "labels": {ZONE_LABEL: zone}}
            api.call("POST", path_of("nodes"), {"metadata": metadata})
        self.changed = threading.Event()
        self.pods = api.watch("pods", self.changed.set)
        threading.Thread(target=self.follow_pods, daemon=True).start()

    def follow_pods(self) -> None:
        while self.changed.wait():
            self.changed.clear()
            for uid, pod in self.pods.copy().items():
                if uid not in self.workers:
                    self.workers[uid] = PodWorker(self, pod)
                    threading.Thread(target=self.workers[uid].run, daemon=True).start()

    def log_of(self, name: str) -> Path:
        """The output of all Pods that have had this name."""
        return self.folder / "logs" / f"{name}.log"


class Probe:
    """An HTTP probe, with its thresholds."""

    def __init__(self, container: dict, kind: str, address: str, passes: bool) -> None:
        self.spec, self.address, self.passes = container[kind], address, passes
        self.port = next(it["containerPort"] for it in container["ports"] if it["name"] == self.spec["httpGet"]["port"])
        self.due, self.contrary = time.monotonic() + self.spec.get("initialDelaySeconds", 0), 0

    def poll(self) -> bool:
        if self.due <= time.monotonic():
            self.due = time.monotonic() + self.spec["periodSeconds"]
            self.contrary = 0 if self.request() == self.passes else self.contrary + 1
            if self.contrary >= self.spec["failureThreshold" if self.passes else "successThreshold"]:
                self.passes, self.contrary = not self.passes, 0
        return self.passes

    def request(self) -> bool:
        connection = http.client.HTTPConnection(self.address, self.port, timeout=self.spec["timeoutSeconds"])
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", self.spec["httpGet"]["path"])
            return 200 <= connection.getresponse().status < 400
        return False


class PodWorker:
    """One Pod, from its creation to its deletion."""

    def __init__(self, kubelet: Kubelet, pod: dict) -> None:
        self.kubelet, self.api, self.pod = kubelet, kubelet.api, pod
        self.uid, self.name, self.namespace = (pod["metadata"][key] for key in ("uid", "name", "namespace"))
        self.path = path_of("pods", self.namespace, self.name)
        (self.spec,) = pod["spec"]["containers"]
        self.source = functools.partial(self.api.data, self.namespace)
        self.reported = None
        self.container: Container | None = None
        self.is_crashed = False
        self.refresh_due = 0.0

    def is_deleted(self) -> bool:
        pod = self.kubelet.pods.get(self.uid)
        return pod is None or "deletionTimestamp" in pod["metadata"]

    def write(self, method: str, subresource: str, body: dict) -> None:
        """Changes the Pod, unless it is gone or another one has its name."""
        try:
            self.api.call(method, self.path + subresource, body)
        except ApiError:
            if ((self.api.get(self.path) or {}).get("metadata") or {}).get("uid") == self.uid:
                raise

    def run(self) -> None:
        while not self.is_deleted() and (self.name in self.kubelet.unschedulable or not self.has_claims()):
            time.sleep(TICK_SECONDS)
        if self.is_deleted():
            return
        ordinal = int(self.pod["metadata"]["labels"].get("apps.kubernetes.io/pod-index", 0))
        target = {"kind": "Node", "name": f"node-{ZONES[ordinal % len(ZONES)]}"}
        self.write("POST", "/binding", {"metadata": {"name": self.name, "uid": self.uid}, "target": target})
        self.pod = self.api.get(self.path) or self.pod
        if "subdomain" in self.pod["spec"]:
            time.sleep(ATTACH_SECONDS)
        network, self.address = self.kubelet.network.attach()
        code = 0
        while not self.is_deleted():
            with contextlib.suppress(MissingSource):
                code = self.run_container(network)
                if self.is_deleted() or self.pod["spec"]["restartPolicy"] == "Never":
                    break
            self.report("Running", False)
            time.sleep(RESTART_SECONDS)
        self.kubelet.network.detach(network)
        self.report("Failed" if code else "Succeeded", False)
        while not self.is_deleted():
            time.sleep(TICK_SECONDS)
        self.write("DELETE", "", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def claim(self, volume: dict) -> dict | None:
        return self.api.get(path_of("persistentvolumeclaims", self.namespace, volume["claimName"]))

    def has_claims(self) -> bool:
        volumes = self.pod["spec"].get("volumes", [])
        claims = [self.claim(it["persistentVolumeClaim"]) for it in volumes if "persistentVolumeClaim" in it]
        return all(claim and "deletionTimestamp" not in claim["metadata"] for claim in claims)

    def folder_of(self, volume: dict) -> Path:
        """A claim's folder lasts as long as the claim. The others belong to this Pod."""
        claim = volume.get("persistentVolumeClaim")
        name = self.claim(claim)["metadata"]["uid"] if claim else f"{self.uid}-{volume['name']}"
        folder = self.kubelet.folder / "volumes" / name
        folder.mkdir(parents=True, exist_ok=True)
        if secret := volume.get("secret"):
            self.write_secret(folder, secret)
        return folder

    def write_secret(self, folder: Path, secret: dict) -> None:
        """Like the kubelet, replaces all files at once by renaming the link `..data`, through which they are read."""
        data = self.source("Secret", secret["secretName"])
        if data is None and not secret.get("optional"):
            raise MissingSource(secret["secretName"])
        paths = {it["key"]: it["path"] for it in secret.get("items", [])} or {key: key for key in data or {}}
        files = {paths[key]: data[key] for key in paths.keys() & (data or {}).keys()}
        previous = {path.name: path.read_text() for path in folder.glob("..data/*")}
        if files == previous:
            return
        version = folder / f"..{time.monotonic_ns()}"
        version.mkdir()
        for name, text in files.items():
            (version / name).write_text(text)
            (version / name).chmod(secret["defaultMode"])
        (folder / "..next").symlink_to(version.name)
        (folder / "..next").replace(folder / "..data")
        for name in files.keys() - previous.keys():
            (folder / name).symlink_to(f"..data/{name}")
        for name in previous.keys() - files.keys():
            (folder / name).unlink()

    def refresh_secrets(self) -> None:
        if time.monotonic() < self.refresh_due:
            return
        self.refresh_due = time.monotonic() + random.uniform(*REFRESH_SECONDS)
        for volume in self.pod["spec"].get("volumes", []):
            if "secret" in volume:
                with contextlib.suppress(MissingSource):
                    self.folder_of(volume)

    def run_container(self, network: str) -> int:
        """Runs the container once, and returns its exit code."""
        folders = {it["name"]: self.folder_of(it) for it in self.pod["spec"].get("volumes", [])}
        mounts = {it["mountPath"]: (folders[it["name"]], "readOnly" in it) for it in self.spec.get("volumeMounts", [])}
        container = Container(self.kubelet.image, self.pod, network, mounts, self.kubelet.log_of(self.name))
        container.start(*command_of(self.pod["metadata"], self.spec, self.source))
        self.container = container
        is_server = "readinessProbe" in self.spec
        readiness = is_server and Probe(self.spec, "readinessProbe", self.address, False)
        liveness = is_server and Probe(self.spec, "livenessProbe", self.address, True)
        while self.container.process.poll() is None:
            self.report("Running", not is_server or readiness.poll())
            self.refresh_secrets()
            if self.is_deleted():
                self.stop()
            elif is_server and not liveness.poll():
                self.container.signal(signal.SIGKILL)
            time.sleep(TICK_SECONDS)
        code = self.container.process.returncode
        if is_server and not self.is_crashed and (code or not self.is_deleted()):
            self.kubelet.faults.append(f"{self.name} has exited with code {code}")
        return code

    def crash(self) -> None:
        """Kills the container without warning and deletes the Pod, as after the loss of its machine."""
        self.is_crashed = True
        self.container.signal(signal.SIGKILL)
        self.write("DELETE", "", {"preconditions": {"uid": self.uid}})

    def stop(self) -> None:
        pause = self.spec["lifecycle"]["preStop"]["sleep"]["seconds"] if "lifecycle" in self.spec else 0
        time.sleep(pause)
        self.container.signal(signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.container.process.wait(self.pod["spec"]["terminationGracePeriodSeconds"] - pause)
        self.container.signal(signal.SIGKILL)
        self.container.process.wait()

    def report(self, phase: str, is_ready: bool) -> None:
        if self.reported == (phase, is_ready):
            return
        self.reported = (phase, is_ready)
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": timestamp()}
        status = {"phase": phase, "podIP": self.address, "podIPs": [{"ip": self.address}], "conditions": [ready]}
        self.write("PATCH", "/status", {"metadata": {"uid": self.uid}, "status": status})
