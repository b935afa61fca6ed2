"""Runs a program, such as the `trefoil` command line, to its end."""

import json
import os
import subprocess

from conftest import binary

SECONDS = 60
HEALTHY, DEGRADED, DOWN, UNKNOWN = range(4)


def output_of(words, **options):
    """Returns the output of a program, which must succeed."""
    done = subprocess.run(words, capture_output=True, text=True, timeout=SECONDS, check=False, **options)
    assert done.returncode == 0, done.stderr
    return done.stdout


class Ran:
    """What a run of the program printed, and its exit code."""

    def __init__(self, done):
        self.code, self.out, self.err = done.returncode, done.stdout, done.stderr

    def json(self):
        return json.loads(self.out)


def trefoil(*words, at=None, **environment):
    port = ["--port", str(at.port)] if at else []
    environment = {**os.environ, **environment}
    command = [binary(), *map(str, words), *port]
    return Ran(subprocess.run(command, capture_output=True, text=True, timeout=SECONDS, env=environment))


def is_healthy(at):
    return trefoil("status", at=at).code == HEALTHY
