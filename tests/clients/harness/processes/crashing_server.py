"""Stands in for the server in test_harness.py. It answers every request with PONG, and fails as `--fault` says."""

import os
import signal
import socket
import sys
from pathlib import Path

PANIC = "thread 'worker-0' panicked at src/main.rs:1:1:\nplanted"


def main(port: int, fault: str) -> None:
    is_first_start = not Path("started").exists()
    Path("started").touch()
    if is_first_start and fault == "panic-at-start":
        print(PANIC, file=sys.stderr)
        sys.exit(101)
    if is_first_start and fault in ("error-at-start", "busy-port"):
        sys.exit("Address already in use (os error 98)" if fault == "busy-port" else "cannot read the log")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(int(fault == "error-at-stop")))
    with socket.create_server(("127.0.0.1", port)) as listener:
        while True:
            with listener.accept()[0] as connection:
                if connection.recv(64).startswith(b"FAIL"):
                    if fault == "caught-panic":
                        print(PANIC, file=sys.stderr, flush=True)
                    elif fault == "exit":
                        sys.exit(0)
                    elif fault == "abort":
                        os.abort()
                connection.sendall(b"+PONG\r\n")


main(int(sys.argv[sys.argv.index("--port") + 1]), sys.argv[sys.argv.index("--fault") + 1])
