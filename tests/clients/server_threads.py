"""Suspends one thread of a server while its other threads go on, so that a test can fix the order of events."""

import contextlib
import ctypes
import os
import pathlib

import tools
from clusters import until

PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT = 17, 0x4206, 0x4207
# __WALL: waitpid also reports threads.
WAIT_FOR_THREADS = 0x4000_0000
LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.ptrace.argtypes = [ctypes.c_long] * 4


def ptrace(request, thread):
    if LIBC.ptrace(request, thread, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), f"ptrace of thread {thread}: {os.strerror(ctypes.get_errno())}")


@contextlib.contextmanager
def suspended(server, name):
    """Stops the thread with this name once it sleeps. A signal can't do that: it stops the whole process."""

    def sleeping():
        tasks = pathlib.Path(f"/proc/{server.process.pid}/task").iterdir()
        return [int(task.name) for task in tasks if f"({name}) S " in (task / "stat").read_text()]

    tools.require("ptrace")
    (thread,) = until(sleeping, f"an idle {name} thread")
    ptrace(PTRACE_SEIZE, thread)
    ptrace(PTRACE_INTERRUPT, thread)
    os.waitpid(thread, WAIT_FOR_THREADS)
    try:
        yield
    finally:
        ptrace(PTRACE_DETACH, thread)


def thread_names(server):
    """Raises OSError if a thread ends meanwhile."""
    return [(task / "comm").read_text().strip() for task in pathlib.Path(f"/proc/{server.process.pid}/task").iterdir()]
