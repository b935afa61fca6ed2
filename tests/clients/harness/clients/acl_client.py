"""A single connection for ACL tests. It never reconnects, so a disconnect cannot go unnoticed."""

import shlex

from raw_resp import Closed, RawConnection, encode

OK = "+OK"
NO_KEY = "-NOPERM No permissions to access a key"
WRONGPASS = "-WRONGPASS invalid username-password pair or user is disabled."


def words(line: str) -> list[bytes]:
    return [word.encode() for word in shlex.split(line)]


class Client(RawConnection):
    """Calling it runs a command line and returns the raw reply, with spaces for line ends."""

    def __call__(self, line: str) -> str:
        self.send(line)
        return self.read()

    def __del__(self) -> None:
        if hasattr(self, "socket"):
            self.socket.close()

    def send(self, *lines: str) -> None:
        self.socket.sendall(b"".join(encode(words(line)) for line in lines))

    def read(self) -> str:
        return self.reply().decode().replace("\r\n", " ").strip()

    def gets_closed(self) -> bool:
        """Waits for the server to close the connection, without sending anything."""
        try:
            self.reply()
        except (Closed, ConnectionResetError):
            return True
        return False


def login(port: int, user: str, password: str = "pw") -> Client | None:
    """Returns None if the server refuses the credentials."""
    client = Client(port)
    return client if client(f"AUTH {user} {password}") == OK else None
