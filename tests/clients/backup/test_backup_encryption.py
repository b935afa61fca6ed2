"""Encrypted backups, key rotation, and credentials in a location's URL."""

import secrets
import subprocess

import pytest
from clusters import (
    node,  # noqa: F401
    until,
)
from conftest import binary, command_line, free_port
from harness.clusters.topologies import FIXTURES
from harness.features.backups import (
    FIXTURE_KEY,
    FIXTURE_TOPOLOGIES,
    archived,
    archiving,
    assert_everything,
    backup,
    listing,
    refusal,
    restored,
    search,
)

pytestmark = pytest.mark.trefoil

OLD, NEW = "1" * 64, "2" * 64


def key_file(path, *lines):
    """Replaces a key file atomically, and returns the flag that names it."""
    path.with_suffix(".new").write_text("".join(f"{line}\n" for line in lines))
    path.with_suffix(".new").replace(path)
    return ["--backup-key-file", path]


def files(store):
    return [path for path in store.rglob("*") if path.is_file() and not path.name.startswith(".")]


def failure(words):
    result = subprocess.run(list(map(str, words)), capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode != 0
    return result.stdout + result.stderr


def last_error(server):
    return str(server.info("persistence")["backup_last_error"])


def test_every_command_needs_the_right_key(tmp_path, node):
    store, secret = tmp_path / "backups", secrets.token_hex(20)
    right, wrong = key_file(tmp_path / "right", OLD), key_file(tmp_path / "wrong", NEW)
    server = node(**archiving(store), backup_key_file=right[1])
    archived(server)
    server.ask("SET", "card", secret)
    key_id = server.info("persistence")["backup_key_id"]
    assert f"encrypted with key {key_id}" in backup("create", "-p", server.port, "--to", store, *right)
    server.ask("FLUSHALL")
    archived(server)
    assert not any(secret.encode() in path.read_bytes() for path in files(store))

    point = ["--before", search(store, "--flushes", *right)[0]["position"]]
    for words in [
        ["create", "-p", server.port, "--to", store],
        ["list", "--from", store],
        ["verify", "--from", store],
        ["log", "--from", store],
        ["rekey", "--from", store],
        ["restore", "--from", store, "--data-dir", tmp_path / "new", *point],
        ["undo", "--from", store, "-p", server.port, "--match", "*", *point],
        ["prune", "--from", store, "--keep", "0s"],
    ]:
        assert f"is encrypted with key {key_id}; pass its key file" in refusal(*words)
        assert f"key {key_id}, which is not in the key file" in refusal(*words, *wrong)
        backup(*words, *right)
    assert server.ask("GET", "card") == secret.encode()

    # A node that has lost its key file setting must not continue in plain text.
    server.terminate()
    before = {path: path.read_bytes() for path in files(store)}
    del server.options["backup_key_file"]
    server.restart()
    server.ask("SET", "later", 1)
    until(lambda: "pass its key file" in last_error(server))
    assert server.info("persistence")["backup_state"] == "failing"
    assert {path: path.read_bytes() for path in files(store)} == before


@pytest.mark.parametrize("old", [OLD, "unencrypted"])
def test_a_key_is_rotated_without_a_restart(tmp_path, node, old):
    store, path = tmp_path / "backups", tmp_path / "keys"
    key_file(path, old, NEW)
    server = node(**archiving(store), backup_key_file=path)
    archived(server)
    server.ask("APPEND", "text", "old")
    archived(server)
    first_id = server.info("persistence")["backup_key_id"]
    both, only_new = key_file(path, NEW, old), key_file(tmp_path / "only-new", NEW)
    until(lambda: server.info("persistence")["backup_key_id"] != first_id)
    server.ask("APPEND", "text", "-new")
    archived(server)
    with restored(tmp_path, store, *both) as copy:
        assert copy.ask("GET", "text") == b"old-new"
    refusal("verify", "--from", store, *only_new)

    assert ": 0; that had" not in backup("rekey", "--from", store, *both)
    assert ": 0; that had" in backup("rekey", "--from", store, *both)
    key_file(path, NEW)
    server.terminate()
    server.restart()
    server.ask("APPEND", "text", "-last")
    archived(server)
    backup("verify", "--from", store, *only_new)
    assert len(listing(store, *only_new)["backups"]) == 1
    with restored(tmp_path, store, *only_new) as copy:
        assert copy.ask("GET", "text") == b"old-new-last"

    path.unlink()
    until(lambda: "cannot use the backup key file" in last_error(server))


def test_an_unencrypted_or_locked_backup_is_not_silently_used_or_skipped(tmp_path, node):
    store, server = tmp_path / "backups", node()
    create, restore = ["create", "-p", server.port, "--to", store], ["restore", "--from", store, "--data-dir"]
    server.ask("SET", "key", "plain")
    backup(*create)
    strict, lenient = key_file(tmp_path / "strict", NEW), key_file(tmp_path / "lenient", NEW, "unencrypted")
    assert "is not encrypted" in refusal(*restore, tmp_path / "a", *strict)
    server.ask("SET", "key", "encrypted")
    backup(*create, *lenient)
    assert "may hold a later state" in refusal(*restore, tmp_path / "a")
    plain, locked = listing(store)["backups"]
    assert (plain["state"], locked["state"]) == ("complete", "locked")
    for flags, value in [(["--backup", plain["backup"]], b"plain"), (lenient, b"encrypted")]:
        with restored(tmp_path, store, *flags) as copy:
            assert copy.ask("GET", "key") == value


def test_a_bad_or_useless_key_file_stops_the_server(tmp_path):
    path = tmp_path / "keys"
    for lines, options, expected in [
        ([], archiving(tmp_path / "backups"), "it has no key"),
        ([OLD, "correct horse"], archiving(tmp_path / "backups"), "line 2 is not 64 hexadecimal digits"),
        ([OLD], {}, "backup-to, which is not set"),
    ]:
        key_file(path, *lines)
        error = failure(command_line(free_port(), tmp_path / "data", {**options, "backup_key_file": path}))
        assert expected in error
        assert "horse" not in error


@pytest.mark.parametrize(
    "url",
    [
        "s3://id:hunter2@bucket/prefix",
        "s3://id:a/hunter2@bucket",
        "s3:/id:hunter2@bucket",
        "az://container/prefix?sv=1&sig=hunter2",
        "https://id:hunter2@127.0.0.1/bucket",
    ],
)
def test_credentials_in_a_url_are_refused_and_not_repeated(tmp_path, url):
    for words in [
        command_line(free_port(), tmp_path / "data", {"backup_to": url}),
        [binary(), "backup", "list", "--from", url],
        [binary(), "backup", "create", "-p", free_port(), "--to", url],
    ]:
        error = failure(words)
        assert "cannot access" in error
        assert "hunter2" not in error


@pytest.mark.parametrize("topology", FIXTURE_TOPOLOGIES)
def test_format_version_2_is_restored(tmp_path, topology):
    subprocess.run(["tar", "-xzf", FIXTURES / "backup-v2.tar.gz", "-C", tmp_path], check=True)
    store, keys = tmp_path / topology, key_file(tmp_path / "keys", FIXTURE_KEY)
    backup("verify", "--from", store, *keys)
    with restored(tmp_path, store, "--before", search(store, "--flushes", *keys)[0]["position"], *keys) as copy:
        assert_everything(copy)
        assert copy.ask("GET", "late") == b"1"
