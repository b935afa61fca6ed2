"""A link that makes followers lag, and delays no other traffic between nodes."""

import contextlib
import socket
import threading
import time

from clusters import SlowLink, hang_up


class DelayedReplication(SlowLink):
    """A leader's peer port, on which only replication is delayed, or held while `flowing` is clear."""

    def __init__(self):
        self.replication, self.flowing = set(), threading.Event()
        self.flowing.set()
        super().__init__(0)

    def carry(self, here):
        link_kind = here.recv(87, socket.MSG_PEEK | socket.MSG_WAITALL)[86:]
        if link_kind == b"\0":
            self.replication.add(here)
        super().carry(here)

    def pump(self, source, sink, _slow):
        with contextlib.suppress(OSError):
            while data := source.recv(64 << 10):
                if sink in self.replication:
                    time.sleep(0.02)
                    self.flowing.wait()
                sink.sendall(data)
        hang_up(source, sink)
