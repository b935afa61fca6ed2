"""Runs a test's scenario in new user, mount, PID and network namespaces.

The scenario needs no privileges, cannot reach or change the machine's network, and leaves nothing behind.
"""

import os
import pathlib
import subprocess
import sys

import tools

UNSHARE = ["unshare", "--user", "--map-root-user", "--mount", "--net", "--pid", "--fork", "--kill-child"]


def run_isolated(script: str, *arguments: object, seconds: int = 240) -> None:
    tools.require("namespaces")
    words = [*UNSHARE, sys.executable, script, *map(str, arguments)]
    # The script runs without pytest, which would put the harness on its path.
    path = [str(tools.ROOT / "tests/clients"), *filter(None, [os.environ.get("PYTHONPATH")])]
    subprocess.run(words, check=True, timeout=seconds, env=os.environ | {"PYTHONPATH": os.pathsep.join(path)})


def run(*lines: str) -> None:
    for line in lines:
        subprocess.run(line.split(), check=True)


def inside(name: str, *lines: str) -> None:
    run(*(f"nsenter --net=/run/netns/{name} {line}" for line in lines))


def pretend_cgroup(folder: pathlib.Path, files: dict[str, object], version: int = 2) -> list[str]:
    """Returns a command prefix under which a process sees `folder` as its cgroup. No real cgroup is changed."""
    tools.require("namespaces")
    folder.mkdir()
    group, kind = ("0::/", "cgroup2 cgroup2 rw") if version == 2 else ("1:cpu,memory:/", "cgroup cgroup rw,cpu,memory")
    common = {"groups": group, "mounts": f"1 0 0:1 / /sys/fs/cgroup rw - {kind}", "cgroup.controllers": "cpu memory"}
    for name, text in (common | files).items():
        (folder / name).write_text(f"{text}\n")
    script = (
        'mount --bind "$0" /sys/fs/cgroup && mount --bind "$0/groups" /proc/$$/cgroup'
        ' && mount --bind "$0/mounts" /proc/$$/mountinfo && exec env -u TREFOIL_CGROUP_LIMITS "$@"'
    )
    return ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", script, str(folder)]
