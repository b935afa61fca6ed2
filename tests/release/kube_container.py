"""Stands in for a container runtime: runs the server under test in its own namespaces, with a read-only root.

The process is PID 1 and has the pod's user id, but it owns all files, and no resource limit applies to it.
"""

import contextlib
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

from conftest import binary

ENTRYPOINT = "/usr/bin/trefoil"
# What OpenShift gives a Pod that asks for no ids.
ASSIGNED_IDS = {"runAsUser": 1000680000, "runAsGroup": 0}


def build_image(folder: Path) -> Path:
    """Writes a root file system with the server, its libraries and the files that a runtime adds."""
    libraries = re.findall(r"/\S+", subprocess.check_output(["ldd", binary()], text=True))
    files = {path: path for path in [*libraries, "/etc/resolv.conf", "/etc/hosts"]} | {ENTRYPOINT: binary()}
    for path, source in files.items():
        target = folder / path.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, target)
    for name in ("proc", "dev"):
        (folder / name).mkdir()
    return folder


class Container:
    """`mounts` maps each path in the container to a folder, and whether it is read-only."""

    def __init__(self, image: Path, pod: dict, network: str, mounts: dict[str, tuple[Path, bool]], log: Path) -> None:
        self.log = log
        user = ASSIGNED_IDS | pod["spec"]["securityContext"]
        setup = [["hostname", pod["metadata"]["name"]], ["mount", "--bind", image, image]]
        setup += [["mount", "-t", "proc", "proc", image / "proc"], ["mount", "--rbind", "/dev", image / "dev"]]
        for path, (source, is_read_only) in mounts.items():
            target = image / path.lstrip("/")
            target.mkdir(parents=True, exist_ok=True)
            setup.append(["mount", "--bind", *(["-r"] if is_read_only else []), source, target])
        setup.append(["mount", "-o", "remount,bind,ro", image])
        script = "".join(f"{shlex.join(map(str, words))} && " for words in setup) + 'exec "$@"'
        isolate = ["nsenter", f"--net=/run/netns/{network}", "unshare", "--mount", "--uts", "--pid", "--fork"]
        self.enter = [*isolate, "sh", "-c", script, "sh", "unshare", f"--root={image}", "--wd=/"]
        self.enter += [f"--map-user={user['runAsUser']}", f"--map-group={user['runAsGroup']}", ENTRYPOINT]

    def start(self, arguments: list[str], variables: dict[str, str]) -> None:
        self.environment = variables | {"PATH": os.environ["PATH"]}
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*self.enter, *arguments], env=self.environment, stdout=log, stderr=log)

    def exec(self, *arguments: str) -> str:
        """Like `kubectl exec POD -- trefoil ARGUMENTS`. Returns the output, whatever the exit code."""
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.run([*self.enter, *arguments], env=self.environment, timeout=300, **output).stdout

    def signal(self, number: int) -> None:
        """Signals the container's PID 1, which is the child of `unshare`, if it is running."""
        pid = self.process.pid
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                os.kill(int(child), number)
