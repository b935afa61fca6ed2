"""Runs Helm on the chart, and computes a container's command line as a kubelet does."""

import json
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

import tools
import yaml
from tools import ROOT

CHART = ROOT / "packaging/helm/trefoil"
TOOLS = ROOT / "target/peers/kubernetes/bin"

# Returns the decoded data of a "ConfigMap" or "Secret" with a name, or None if there is none.
Source = Callable[[str, str], dict[str, str] | None]


class HelmError(Exception):
    """Helm has failed. The message is its output."""


class MissingSource(Exception):
    """A container cannot start before this Secret, ConfigMap or key exists."""


def helm(*words: object, values: dict | None = None) -> str:
    """Returns Helm's output. With `values`, it also sets the image, for which the chart has no default."""
    given = ["--values", "-", "--set", "image.repository=trefoil"] if values is not None else []
    command = [tools.program("helm"), *map(str, words), *given]
    ran = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True)
    if ran.returncode:
        raise HelmError(ran.stdout + ran.stderr)
    return ran.stdout


def render(
    values: dict, *options: str, name: str = "db", chart: Path = CHART, version: str = "1.35.0"
) -> dict[str, dict]:
    """The objects of a release in the namespace `prod`, by KIND/NAME."""
    text = helm("template", name, chart, "--namespace=prod", f"--kube-version={version}", *options, values=values)
    return {f"{it['kind']}/{it['metadata']['name']}": it for it in yaml.safe_load_all(text) if it}


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces $(NAME) with a variable, and $$ with $. An unknown name stays as it is."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: variables.get(found[1], found[0]) if found[1] else "$", text)


def field(metadata: dict, path: str) -> str:
    """A field of the downward API. A missing label is empty."""
    if label := re.fullmatch(r"metadata\.labels\['(.*)'\]", path):
        return metadata["labels"].get(label[1], "")
    return metadata[path.removeprefix("metadata.")]


def command_of(metadata: dict, container: dict, source: Source) -> tuple[list[str], dict[str, str]]:
    """The arguments and the environment of a pod's container."""

    def read(kind: str, reference: dict) -> dict[str, str]:
        data = source(kind, reference["name"])
        if not reference.get("optional") and (data is None or "key" in reference and reference["key"] not in data):
            raise MissingSource(f"{kind} {reference}")
        return data or {}

    kinds = {"configMap": "ConfigMap", "secret": "Secret"}
    variables = {}
    for entry in container.get("envFrom", []):
        ((name, reference),) = entry.items()
        variables |= read(kinds[name.removesuffix("Ref")], reference)
    for entry in container.get("env", []):
        if "valueFrom" not in entry:
            variables[entry["name"]] = expand(entry.get("value", ""), variables)
            continue
        ((name, reference),) = entry["valueFrom"].items()
        if name == "fieldRef":
            variables[entry["name"]] = field(metadata, reference["fieldPath"])
        elif (value := read(kinds[name.removesuffix("KeyRef")], reference).get(reference["key"])) is not None:
            variables[entry["name"]] = value
    return [expand(word, variables) for word in container["args"]], variables
