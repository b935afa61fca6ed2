"""Values that exercise the Helm chart, and the commands of the pods that it renders."""

import base64

from harness.features.helm_chart import command_of

ANYBODY = [{"namespaceSelector": {}}]
JOINING = {
    "mode": "multi-leader",
    "region": "db",
    "join": ["us.example:7379"],
    "auth": {"existingSecret": "shared"},
    "networkPolicy": {"peersFrom": ANYBODY},
}
EVERYTHING = {
    "shards": 2,
    "auth": {"admin": {"user": "ops", "existingSecret": "ops"}},
    "zones": {"enabled": True},
    "tls": {"client": {"existingSecret": "client", "requireCertificates": True}, "peer": {"existingSecret": "peer"}},
    "backup": {"to": "/backups/new", "existingClaim": "backups", "encryptionSecret": "keys"},
    "restore": {"from": "/backups/old", "point": "time=10m keep-expired"},
    "parameters": {"maxmemory": 2_000_000_000, "sentinel-name": "$(POD_NAME)", "threads": None, "memcache": "11211"},
    "extraPorts": [{"name": "memcache", "port": 11211}],
    "networkPolicy": {"monitoringFrom": ANYBODY},
    "monitoring": {name: {"enabled": True} for name in ("serviceMonitor", "rules", "dashboard")},
    "commonLabels": {"team": "storage"},
    "listenAddress": "::",
}


def pod_of(workload):
    return workload["spec"]["template"]["spec"]


def command(pod, installed):
    """A pod's arguments and environment, given the objects that exist."""

    def source(kind, name):
        data = installed.get(f"{kind}/{name}", {}).get("data")
        return {key: base64.b64decode(it).decode() for key, it in data.items()} if data and kind == "Secret" else data

    metadata = {"name": "db-4", "labels": {"topology.kubernetes.io/zone": "a"}}
    return command_of(metadata, pod["containers"][0], source)
