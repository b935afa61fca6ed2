"""Every package installs without Rust or a network, and runs the README's and the test fixture's examples.

`cargo xtask release-check` sets PACKAGE_CHECKSUMS, the file that lists the packages, and OLDEST_GLIBC, a root directory
with glibc 2.28. It runs the `from_git` cases separately, with the result of `cargo install --git` as SERVER_UNDER_TEST.
"""

import contextlib
import filecmp
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import pytest
import tools
from harness.manual.manual_examples import Terminal, parse

ROOT = Path(__file__).parents[2]
PACKAGES = ["from_tarball", "from_debian", "from_wheel", "from_npm"]
PROGRAMS = "bash cat dirname dpkg-deb grep gzip nm node npm npx redis-cli sed sh sha256sum tar uname unshare".split()
OFFLINE = ["unshare", "--map-root-user", "--net"]
# Crates, vendored C and JavaScript, ported code and the linker's runtime.
NOTICES = ["Mozilla Public License Version 2.0", "Mike Pall", "jemalloc/COPYING", "uPlot", "libunwind"]
# Each package manager's commands to install from its lock file, and to run Trefoil so that signals reach it.
MANAGERS = {
    "npm": ("npm ci", "node_modules/.bin/trefoil"),
    "yarn": ("yarn install --immutable", "yarn trefoil"),
    "pnpm": ("pnpm install --frozen-lockfile", "node_modules/.bin/trefoil"),
}


def output_of(*words, cwd=None, **variables):
    result = subprocess.run(words, cwd=cwd, env=os.environ | variables, capture_output=True, text=True, timeout=300)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout.strip()


def package(pattern):
    checksums = Path(os.environ["PACKAGE_CHECKSUMS"])
    (name,) = (name for name in checksums.read_text().split()[1::2] if Path(name).match(pattern))
    return checksums.with_name(name)


@pytest.fixture(scope="module", autouse=True)
def home(tmp_path_factory):
    """An empty home directory, and a PATH without Rust or a C compiler."""
    tools.require("namespaces", "node", "redis-cli")
    folder = tmp_path_factory.mktemp("home")
    (folder / "bin").mkdir()
    for name in PROGRAMS:
        assert (program := shutil.which(name)), f"{name} is not on PATH"
        (folder / "bin" / name).symlink_to(program)
    (folder / "bin/yarn").symlink_to(tools.NODE_MODULES / ".bin/yarn")
    # Without pnpm's install script, .bin/pnpm is a wrapper that would download an executable for a simulated processor.
    (pnpm,) = tools.NODE_MODULES.glob("@pnpm/exe.linux-*64/pnpm")
    (folder / "bin/pnpm").symlink_to(pnpm)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("npm_config_offline", "true")
        patch.setenv("npm_config_update_notifier", "false")
        patch.setenv("YARN_ENABLE_TELEMETRY", "0")
        patch.setenv("HOME", str(folder))
        patch.setenv("PATH", str(folder / "bin"))
        patch.delenv("PYTHONPATH", raising=False)
        yield folder


def documented(tool: str) -> tuple[str, str]:
    """The manual's commands to install and to run Trefoil with this tool."""
    [(install, run)] = re.findall(rf"\| `({tool} .*?)` \| `(.*?)`", (ROOT / "docs/install.md").read_text())
    return install, run


def shell(command: str, cwd: Path, **variables: str) -> str:
    return output_of(*OFFLINE, "sh", "-c", command, cwd=cwd, **variables)


def add_npm_packages(manager: str, project: Path) -> None:
    (project / "vendor").mkdir(parents=True)
    (project / "package.json").write_text('{"name": "app"}')
    for pattern in ("trefoil-server-[0-9]*.tgz", "trefoil-server-linux-*.tgz"):
        shutil.copy(package(pattern), project / "vendor")
    shell(documented(manager)[0], project)


def copy_examples(folder):
    return shutil.copytree(ROOT / "examples/testing", folder, ignore=shutil.ignore_patterns("node_modules", "__*"))


@pytest.fixture(scope="module")
def from_tarball(home):
    root = home / "from_tarball"
    root.mkdir()
    output_of("tar", "-xzf", package("*.tar.gz"), "-C", root, "--strip-components=1")
    return root / "bin/trefoil"


@pytest.fixture(scope="module")
def from_debian(home):
    output_of("dpkg-deb", "--extract", package("*.deb"), home / "from_debian")
    return home / "from_debian/usr/bin/trefoil"


@pytest.fixture(scope="module")
def from_wheel(home):
    root = home / "from_wheel"
    venv.create(root)
    # pip, pytest and redis-py come from the environment of these tests.
    (packages,) = root.glob("lib/*/site-packages")
    (packages / "tests.pth").write_text(sysconfig.get_path("purelib"))
    (root / "vendor").mkdir()
    wheel = Path(shutil.copy(package("*.whl"), root / "vendor"))
    # pip must pass over a colleague's wheel, and pin no platform's file.
    wheel.with_name(re.sub("manylinux.*", "macosx_11_0_arm64.whl", wheel.name)).touch()
    shell(f"bin/python -m {documented('pip')[0]}", root)
    assert re.search("^trefoil.server==", shell("bin/python -m pip freeze", root), flags=re.MULTILINE)
    return root / "bin/trefoil"


@pytest.fixture(scope="module")
def from_npm(home):
    root = home / "from_npm"
    add_npm_packages("npm", root)
    output_of(*OFFLINE, "npm", "ci", "--offline", cwd=root)
    return root / "node_modules/.bin/trefoil"


@pytest.fixture
def from_git():
    return Path(os.environ["SERVER_UNDER_TEST"])


@pytest.mark.parametrize("installed", [*PACKAGES, "from_git"])
def test_the_examples_of_the_readme_run(installed, request, tmp_path):
    examples = parse(ROOT / "README.md")
    assert any(example.command.startswith("kill -9") for example in examples)
    with contextlib.closing(Terminal(tmp_path, request.getfixturevalue(installed))) as terminal:
        for example in examples:
            terminal.run(example)


def test_the_wheel_runs_the_fixture_examples(from_wheel, tmp_path):
    report = output_of(from_wheel.with_name("python"), "-m", "pytest", cwd=copy_examples(tmp_path / "app"))
    assert re.search(r"= \d+ passed", report)


def test_the_npm_packages_run_the_fixture_examples(from_npm):
    app = copy_examples(from_npm.parents[2] / "app")
    report = output_of("node", "--test", "--test-reporter=tap", cwd=app, NODE_PATH=str(tools.NODE_MODULES))
    assert re.search(r"# pass [1-9]", report)


@pytest.mark.parametrize("manager", MANAGERS)
def test_a_lock_file_installs_on_another_processor(manager: str, tmp_path: Path) -> None:
    author, colleague = tmp_path / "author", tmp_path / "colleague"
    add_npm_packages(manager, author)
    shutil.copytree(author, colleague, ignore=shutil.ignore_patterns("node_modules", ".*"))
    shutil.rmtree(author)
    (tmp_path / "cpu.js").write_text('Object.defineProperty(process, "arch", { value: "riscv64" });')
    other = {"NODE_OPTIONS": f"--require {tmp_path}/cpu.js"}
    # pnpm does not run on Node.js.
    other["pnpm_config_supported_architectures"] = json.dumps({"cpu": ["riscv64"]})
    (add, run), (install, _) = documented(manager), MANAGERS[manager]
    shell(install, colleague, **other)
    assert "install trefoil-server-linux-riscv64" in shell(f"! {run} --version 2>&1", colleague, **other)

    # The colleague follows that advice, and then each processor runs its own executable.
    output_of("tar", "-xzf", package("trefoil-server-linux-*.tgz"), cwd=tmp_path)
    manifest = tmp_path / "package/package.json"
    manifest.write_text(re.sub("x64|arm64", "riscv64", manifest.read_text()))
    (tmp_path / "package/bin/trefoil").write_text("#!/bin/sh\necho riscv64\n")
    output_of("tar", "-czf", colleague / "vendor/trefoil-server-linux-riscv64.tgz", "package", cwd=tmp_path)
    shell(add, colleague, **other)
    assert shell(f"{run} --version", colleague, **other) == "riscv64"
    shell(install, colleague)
    assert shell(f"{run} --version", colleague).startswith("trefoil ")


@pytest.mark.parametrize("manager", MANAGERS)
def test_exit_codes_and_signals_pass_through_the_launcher(manager: str, tmp_path: Path) -> None:
    app = tmp_path / "my app"
    if manager == "yarn":
        # Plug'n'Play is strictest in a workspace.
        (tmp_path / "package.json").write_text(json.dumps({"workspaces": [app.name]}))
        (tmp_path / "yarn.lock").touch()
    add_npm_packages(manager, app)
    assert shell(f"{documented(manager)[1]} cluster --nodes=0 >&2; echo $?", app) == "2"
    # A supervisor signals one process, and a terminal the whole group.
    for send, number in ((os.kill, signal.SIGTERM), (os.killpg, signal.SIGINT)):
        data = app / number.name
        words = [*MANAGERS[manager][1].split(), "cluster", "--nodes=1", "--base-port=auto", "--json", "--kill-on-eof"]
        with subprocess.Popen(
            [*words, "--data-dir", data], cwd=app, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
        ) as process:
            assert process.stdout and json.loads(process.stdout.readline())["nodes"]
            send(process.pid, number)
            assert process.wait(timeout=300) == 0
        assert (data / "node-0/output.log").read_text().endswith(" stopped\n")


@pytest.mark.parametrize("installed", ["from_debian", "from_git"])
def test_an_executable_on_the_path_runs_the_fixture_examples(installed, request, tmp_path):
    app = copy_examples(tmp_path / "app")
    shutil.copytree(ROOT / "packaging/python/trefoil_server", app / "trefoil_server")
    path = str(request.getfixturevalue(installed).parent)
    report = output_of(sys.executable, "-m", "pytest", "-p", "trefoil_server.pytest_plugin", cwd=app, PATH=path)
    assert re.search(r"= \d+ passed", report)


@pytest.mark.parametrize("installed", PACKAGES)
def test_a_package_has_the_common_executable_and_its_notices(installed, request, home, from_tarball):
    request.getfixturevalue(installed)
    root = home / installed
    assert any(filecmp.cmp(file, from_tarball, shallow=False) for file in root.rglob("bin/trefoil"))
    (notices,) = {file.resolve() for file in root.rglob("THIRD-PARTY-NOTICES.txt")}
    assert [words for words in NOTICES if words not in notices.read_text()] == []
    assert "Rust Standard Library" in notices.with_name("RUST-NOTICES.html").read_text()
    assert filecmp.cmp(notices.with_name("LICENSE"), ROOT / "LICENSE")


def test_the_checksums_match():
    checksums = Path(os.environ["PACKAGE_CHECKSUMS"])
    assert output_of("sha256sum", "--check", checksums, cwd=checksums.parent).count(": OK") == 5


def test_the_executable_has_symbols_for_backtraces(from_tarball):
    assert output_of("nm", "--no-sort", from_tarball).count("rust_begin_unwind") > 0


def test_the_executable_loads_with_the_oldest_glibc(from_tarball):
    libraries = Path(os.environ["OLDEST_GLIBC"]) / "lib64"
    words = libraries / "ld-2.28.so", "--library-path", libraries, from_tarball, "--version"
    assert output_of(*words, LD_BIND_NOW="1").startswith("trefoil ")
    assert "manylinux_2_28" in package("*.whl").name


def test_the_debian_package_has_its_version_and_a_private_configuration(from_debian, home):
    # A Debian version ends with the revision of the packaging, as in 0.4.0-1.
    version, _revision = output_of("dpkg-deb", "--field", package("*.deb"), "Version").rsplit("-", 1)
    assert output_of(from_debian, "--version") == f"trefoil {version}"
    configuration = output_of("dpkg-deb", "--info", package("*.deb"), "conffiles")
    assert Path(f"{home}/from_debian{configuration}").stat().st_mode & 0o777 == 0o640
