"""Compiles the Java application once for each test process. Compiling costs more than running a cell."""

import atexit
import functools
import os
import shutil
import subprocess
import tempfile

import tools

JARS = tools.ROOT / "target/peers/jedis/*"
SOURCE = tools.ROOT / "tests/clients/apps/matrix/JedisApp.java"
# These suit a short run that ends with SIGKILL.
JVM_FLAGS = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData")
JEDIS = ("java", *JVM_FLAGS, SOURCE.stem)


@functools.cache
def build_jedis() -> dict[str, str]:
    """Returns the variables with which Java finds the classes."""
    classes = tempfile.mkdtemp(prefix="jedis-")
    atexit.register(shutil.rmtree, classes)
    javac = [tools.program("javac"), *(f"-J{flag}" for flag in JVM_FLAGS)]
    subprocess.run([*javac, "-cp", JARS, "-d", classes, SOURCE], check=True)
    return {"CLASSPATH": f"{classes}{os.pathsep}{JARS}"}
