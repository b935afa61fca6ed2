"""Collects the panics and unexpected exits of Trefoil's processes, however a test starts them.

`subprocess.Popen` is replaced, so a test has nothing to register. A server's exit is expected if the test signals it
while it runs, or waits for it. A panic or a fatal signal such as SIGSEGV is never expected.

Nodes also scrub continuously, and report each line of their log that contains "data mismatch". Only a test with the
marker `data_mismatch` may cause one.

Reports go to the file that TEST_TREFOIL_CRASH_LOG names. The executable appends its own panics there, and a scenario
that runs in another Python process appends what it sees.
"""

import atexit
import os
import re
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Any

VARIABLE = "TEST_TREFOIL_CRASH_LOG"
SCRUB_VARIABLE = "TEST_TREFOIL_SCRUB_INTERVAL"
INHERITED = (VARIABLE, SCRUB_VARIABLE)
SCRUB_SECONDS = 5
RUST_PANIC_STATUS = 101
FATAL_SIGNALS = (signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV, signal.SIGTRAP)
CRASH_STATUSES = {RUST_PANIC_STATUS, *(-number for number in FATAL_SIGNALS)}
STOP_SIGNALS = (signal.SIGINT, signal.SIGKILL, signal.SIGTERM)
# These run until they are stopped. A tool ends by itself, and its test checks the result.
SERVING_COMMANDS = {"server", "proxy", "witness", "memcached"}
PANIC = re.compile(r".*panicked at .*\n?.*")
MISMATCH = re.compile(r"^process \d+: .*data mismatch.*\n", re.MULTILINE)
QUOTED_LINES = 20

_watched: set["WatchedProcess"] = set()


def runs_trefoil(words: list[str]) -> bool:
    programs = (word for word in words if word == os.environ.get("SERVER_UNDER_TEST") or word.endswith("/trefoil"))
    return words[0] == "trefoil" or any(map(os.path.isfile, programs))


class WatchedProcess(subprocess.Popen):
    def __init__(self, args: Any, *more: Any, **options: Any) -> None:
        self.words = [str(word) for word in args] if isinstance(args, list | tuple) else [str(args)]
        self.is_exit_expected = self.is_stopping = self.has_died = False
        name = getattr(options.get("stderr"), "name", None)
        self.log = Path(name).absolute() if isinstance(name, str) and os.path.isfile(name) else None
        self.log_start = self.log_checked = self.log.stat().st_size if self.log else 0
        if options.get("env") is not None:
            inherited = {name: os.environ[name] for name in INHERITED if name in os.environ}
            options["env"] = {**options["env"], **inherited}
        super().__init__(args, *more, **options)
        if runs_trefoil(self.words):
            _watched.add(self)

    def send_signal(self, number: int) -> None:
        if self.poll() is not None:
            self.has_died |= not self.is_exit_expected
        elif number in STOP_SIGNALS:
            self.is_exit_expected = self.is_stopping = True
        super().send_signal(number)

    def wait(self, timeout: float | None = None) -> int:
        status = super().wait(timeout)
        self.is_exit_expected = True
        return status

    def output(self, start: int | None = None) -> bytes:
        """What the process has written to standard error, if that is a file that still exists."""
        if not (self.log and self.log.is_file()):
            return b""
        with self.log.open("rb") as log:
            log.seek(self.log_start if start is None else start)
            return log.read()

    def has_failed(self) -> bool:
        stopped_badly = self.is_stopping and self.returncode > 0
        is_unexpected = self.has_died or stopped_badly or not self.is_exit_expected
        return self.returncode in CRASH_STATUSES or (is_unexpected and not SERVING_COMMANDS.isdisjoint(self.words))

    def check(self) -> None:
        has_ended, command = self.poll() is not None, " ".join(self.words)
        # Earlier releases report a panic only on standard error.
        unread = self.output(self.log_checked)
        self.log_checked += len(unread)
        if panic := PANIC.search(unread.decode(errors="replace")):
            record(f"`{command}`: {panic[0]}")
        if has_ended:
            _watched.discard(self)
            if self.has_failed():
                tail = self.output().decode(errors="replace").splitlines()[-QUOTED_LINES:]
                record("\n".join([f"`{command}` exited unexpectedly with status {self.returncode}", *tail]))


def record(report: str) -> None:
    with open(os.environ.get(VARIABLE, "/dev/stderr"), "a") as log:
        log.write(report + "\n")


def check_processes() -> None:
    for process in list(_watched):
        process.check()


def watch_processes() -> None:
    subprocess.Popen = WatchedProcess
    atexit.register(check_processes)


class CrashLog:
    """The reports of one pytest process and all its descendants."""

    def __init__(self) -> None:
        self.file = tempfile.NamedTemporaryFile(prefix="trefoil-crashes-", buffering=0)
        os.environ[VARIABLE] = self.file.name
        os.environ.setdefault(SCRUB_VARIABLE, str(SCRUB_SECONDS))

    def new_reports(self, expects_mismatch: bool = False) -> str:
        check_processes()
        reports = self.file.read().decode(errors="replace")
        return MISMATCH.sub("", reports) if expects_mismatch else reports

    def close(self) -> None:
        del os.environ[VARIABLE]
        self.file.close()
