"""Object stores with rate limits, unusual conditional writes and renewed credentials, mocked on loopback."""

import json
import os
import random
import ssl

import pytest
from clusters import (
    node,  # noqa: F401
    until,
)
from conftest import free_port
from harness.clusters.topologies import status
from harness.features.backups import archived, archiving, backup, forked, refusal, restored
from harness.features.memory_s3 import STORE, bucket, without_the_users_cloud_settings
from harness.processes.certificates import localhost_tls
from harness.processes.data_files import clone
from redis_servers import trefoil

pytestmark = pytest.mark.trefoil
__all__ = ["bucket", "without_the_users_cloud_settings"]

BACKLOG = {f"key:{at}": b"%02d" % at * 500_000 for at in range(14)}


def field(server, name):
    return server.info("persistence")[f"backup_{name}"]


def archive_a_write(server):
    server.ask("INCRBY", "writes", 1)
    archived(server)


def kind(name):
    file_name = name.rpartition("/")[2]
    return "segment" if "/log/" in name and file_name[0].isdigit() else file_name


def renew(path, text):
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


def google_key(host, bucket):
    """Without OAuth, the client contacts nothing but this URL."""
    account = dict.fromkeys(["client_email", "private_key", "private_key_id"], "test")
    return json.dumps(account | {"gcs_base_url": f"http://{host}:{bucket.server_port}", "disable_oauth": True})


def write_backlog(server, bucket, admits):
    """Lets several segments pile up, and then opens the bucket to the requests that `admits` accepts."""
    bucket.admits = lambda _request, _name: False
    until(lambda: "403" in field(server, "last_error"))
    for key, value in BACKLOG.items():
        server.ask("SET", key, value)
    bucket.writes.clear()
    bucket.admits = admits


def assert_backlog(tmp_path, *point):
    with restored(tmp_path, STORE, *point) as copy:
        assert copy.ask("MGET", *BACKLOG) == list(BACKLOG.values())


def started(node, location=STORE):
    server = node(**archiving(location), threads=1)
    archived(server)
    archive_a_write(server)
    return server


def test_a_backlog_needs_one_claim_where_a_name_takes_one_write_a_second(tmp_path, bucket, node):
    bucket.spacing = 1
    server = started(node)
    write_backlog(server, bucket, lambda _request, _name: True)
    archived(server)
    assert [kind(name) for name in bucket.writes[:4]] == ["claim", "segment", "segment", "segment"]
    backup("verify", "--from", STORE)
    assert_backlog(tmp_path)


def test_a_writer_that_loses_its_claim_within_a_batch_stops_uploading(tmp_path, bucket, node):
    server = started(node)
    older = {name: content for name, content in bucket.contents.items() if kind(name) == "claim"}

    def replace_the_claim_once(request, name):
        if request.command == "PUT" and kind(name) == "segment":
            bucket.contents.update(older)
            older.clear()
        return True

    write_backlog(server, bucket, replace_the_claim_once)
    archived(server)
    assert [kind(name) for name in bucket.writes[:5]] == ["claim", "segment", "claim", "segment", "segment"]
    assert_backlog(tmp_path)


@pytest.mark.parametrize("has_rival", [False, True])
def test_an_interrupted_batch_is_continued_only_by_its_own_history(tmp_path, bucket, node, has_rival):
    server = started(node)
    rival = clone(node, server, threads=1) if has_rival else None
    write_backlog(server, bucket, lambda _request, _name: len(bucket.writes) < 2)
    until(lambda: len(bucket.writes) == 2, "the claim and its first segment")
    server.kill()
    bucket.admits = lambda _request, _name: True
    if rival:
        rival.ask("SET", "key:0", "other")
        rival.terminate()
        rival.options |= archiving(STORE)
        rival.restart()
        assert forked(rival) != "main"
        backup("choose", "--from", STORE, "--branch", "main")
    server.restart()
    archived(server)
    assert (field(server, "branch"), field(server, "gaps")) == ("main", 0)
    assert_backlog(tmp_path)


@pytest.mark.parametrize(
    ("quirks", "warning"),
    [
        ({"tag_wanted": "{}"}, ""),
        ({"tag_sent": "{}"}, ""),
        ({"tag_sent": 'W/"{}"'}, ""),
        ({"lost_reply": 503}, ""),
        ({"lost_reply": "close"}, ""),
        ({"lost_reply": "reset"}, ""),
        ({"creates": "ignored"}, "ignores the condition of conditional creates"),
        ({"updates": "ignored"}, "ignores the condition of conditional updates"),
        ({"updates": 501}, "has no conditional updates"),
        ({"creates": 501, "updates": 501}, "has no conditional writes"),
    ],
    ids=str,
)
def test_a_usable_store_is_used_and_missing_fencing_is_reported(bucket, node, quirks, warning):
    vars(bucket).update(quirks)
    server = started(node)
    archive_a_write(server)
    created = backup("create", "-p", server.port, "--to", f"{STORE}-manual")
    for text in (created, field(server, "warning"), " ".join(status(server).split()), server.log.read_text()):
        assert warning in text
        assert ("may go undetected" in text) == bool(warning)
    assert not server.says("archiving failed")
    assert not [name for name in bucket.names if ".probe" in name]
    backup("verify", "--from", STORE)


@pytest.mark.parametrize("quirks", [{"tag_wanted": "{}"}, {"lost_reply": 503}], ids=str)
def test_a_race_is_still_lost_on_a_store_with_quirks(bucket, node, quirks):
    vars(bucket).update(quirks)
    backup("create", "-p", node(threads=1).port, "--to", STORE)
    [owners] = [name for name in bucket.names if name.endswith("owners/list")]
    rivals = bucket.contents[owners]
    bucket.names, bucket.contents = [owners], {owners: b"damaged"}

    def let_the_rival_write_first(request, name):
        if (request.command, name) == ("PUT", owners):
            bucket.contents[owners] = rivals
        return True

    bucket.admits = let_the_rival_write_first
    assert "another cluster" in refusal("create", "-p", node(threads=1).port, "--to", STORE)


@pytest.mark.parametrize(("action", "code"), [("create", 412), ("update", 412), ("update", 400)])
def test_a_store_that_refuses_true_conditions_is_named_as_the_cause(bucket, node, monkeypatch, action, code):
    setattr(bucket, f"{action}s", code)
    server = node(**archiving(STORE), threads=1)
    error = until(lambda: field(server, "last_error"))
    until(lambda: server.says("archiving failed"))
    create = ["create", "-p", server.port, "--to", f"{STORE}-manual"]
    for text in (error, refusal(*create), " ".join(status(server).split()), server.log.read_text()):
        assert f"the store refuses a conditional {action}" in text
        assert "AWS_CONDITIONAL_PUT" in text
        assert f"code: {code}" in text
    monkeypatch.setenv("AWS_CONDITIONAL_PUT", "disabled")
    assert "has no conditional writes" in backup(*create)
    setattr(bucket, f"{action}s", "honored")
    archive_a_write(server)


def test_white_space_around_variables_is_ignored_and_a_malformed_one_is_named(tmp_path, bucket, node, monkeypatch):
    for name, value in list(os.environ.items()):
        if name.startswith("AWS_"):
            monkeypatch.setenv(name, f" {value}\r\n")
    monkeypatch.setenv("AWS_SESSION_TOKEN", "")
    started(node)
    backup("verify", "--from", STORE)

    address = f"127.0.0.1:{bucket.server_port}"
    azure = {"ENDPOINT": f"http://{address}", "ACCOUNT_NAME": "test", "ACCOUNT_KEY": "dGVzdA=="}
    for name, value in azure.items():
        monkeypatch.setenv(f"AZURE_STORAGE_{name}", value)
    monkeypatch.setenv("GOOGLE_SERVICE_ACCOUNT_KEY", google_key("127.0.0.1", bucket))
    for scheme, name, value in [
        ("s3", "AWS_REGION", '"us-east-1"'),
        ("s3", "AWS_ACCESS_KEY_ID", "hunter\n2"),
        ("s3", "AWS_ALLOW_HTTP", "maybe"),
        ("s3", "AWS_ALLOW_HTTP", "false"),
        ("s3", "SSL_CERT_FILE", f"{os.devnull}\n"),
        ("gs", "GOOGLE_BASE_URL", address),
        ("az", "AZURE_STORAGE_ENDPOINT", address),
        ("az", "AZURE_STORAGE_ACCOUNT_KEY", "hunter!"),
    ]:
        with monkeypatch.context() as changed:
            changed.setenv(name, value)
            error = refusal("list", "--from", f"{scheme}://bucket/cluster")
            assert name in error and "hunter" not in error
    monkeypatch.setenv("AWS_ENDPOINT", address)
    refused = trefoil("server", "--data-dir", tmp_path / "refused", "--backup-to", STORE, "--port", free_port())
    assert refused.returncode == 1 and "AWS_ENDPOINT must be a URL" in refused.stderr


def test_a_store_that_changes_its_behavior_is_probed_again(bucket, node):
    server = started(node)
    bucket.tag_wanted = "{}"
    archive_a_write(server)
    assert field(server, "warning") == ""


@pytest.mark.parametrize("scheme", ["s3", "gs"])
def test_a_renewed_key_file_is_used_and_an_invalid_one_is_not(tmp_path, bucket, node, monkeypatch, scheme):
    variable, old, new, header, sign = {
        "s3": ("AWS_ACCESS_KEY_ID_FILE", "old\n", "new\n", "Authorization", "Credential=new/"),
        "gs": (
            "GOOGLE_SERVICE_ACCOUNT",
            google_key("localhost", bucket),
            google_key("127.0.0.1", bucket),
            "Host",
            "127.",
        ),
    }[scheme]
    renew(key := tmp_path / "key", old)
    monkeypatch.setenv(variable, str(key))
    monkeypatch.setenv("GOOGLE_ALLOW_HTTP", "true")
    server = started(node, f"{scheme}://backups/cluster")

    renew(key, "")
    until(lambda: "cannot reload" in field(server, "warning"))
    archive_a_write(server)
    renew(key, new)
    until(lambda: not field(server, "warning"))
    bucket.admits = lambda request, _name: sign in request.headers[header]
    archive_a_write(server)
    assert not server.says("archiving failed")


def test_a_renewed_key_in_a_mounted_secret_replaces_its_variable(tmp_path, bucket, node, monkeypatch):
    renew(key := tmp_path / "AWS_ACCESS_KEY_ID", "old")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "old")
    monkeypatch.setenv("BACKUP_CREDENTIALS_DIR", str(tmp_path))
    server = started(node)

    renew(key, "new")
    bucket.admits = lambda request, _name: "Credential=new/" in request.headers["Authorization"]
    archive_a_write(server)


def test_a_bucket_with_object_lock_gets_checksums_and_pruning_says_what_remains(tmp_path, bucket, node):
    def lock_at(is_trigger):
        def admits(request, _name):
            bucket.has_object_lock |= is_trigger(request)
            return True

        with bucket.lock:
            bucket.has_object_lock, bucket.admits = False, admits

    # Each kind of upload can be the first that a process has refused.
    server, value = node(threads=1), random.Random(1).randbytes(6_000_000)
    manual = f"{STORE}-manual"
    backup("create", "-p", server.port, "--to", manual)
    for is_trigger in (lambda _: False, lambda _: True, lambda it: "If-Match" in it.headers):
        lock_at(is_trigger)
        assert "Warning" not in backup("create", "-p", server.port, "--to", manual)
        pruned = backup("prune", "--from", manual, "--keep", "0s")
        assert "Deleted backup" in pruned and ("keep their space" in pruned) == bucket.has_object_lock
    assert bucket.has_object_lock

    lock_at(lambda request: "partNumber" in request.path)
    server = started(node)
    server.ask("SET", "large", value)
    archive_a_write(server)
    assert bucket.has_object_lock and not bucket.uploads and not server.says("archiving failed")
    with restored(tmp_path, STORE) as copy:
        assert copy.ask("GET", "large") == value


def test_an_aws_profile_is_used_refused_or_reported_as_overridden(tmp_path, bucket, node, monkeypatch):
    url, keys = f"http://127.0.0.1:{bucket.server_port}", "aws_access_key_id = {}\naws_secret_access_key = s=\n".format
    # Even if a profile were ignored, every request would go to the mock.
    for name in ("AWS_METADATA_ENDPOINT", "HTTPS_PROXY"):
        monkeypatch.setenv(name, url)
    refused = {
        "sso": ("sso_session = work", "sso_session but"),
        "role": (f"{keys('a')}role_arn = arn:aws:iam::1:role/a", "export-credentials"),
        "process": ("credential_process = /bin/false", "credential_process but"),
        "keyless": ("region = eu-west-1", ".aws/credentials"),
        "region": (f'{keys("a")}region = "eu"', "without quotes"),
        "url": (f"{keys('a')}endpoint_url = localhost:1", "must start with"),
    }
    (folder := tmp_path / ".aws").mkdir()
    (folder / "config").write_text(
        f"[default]\nendpoint_url={url}\nregion=us-east-1\n{keys('default')}"
        f"[profile shop] # comment\r\ns3 =\n  region = no\nregion = eu-north-1\n; region = no\nservices = local\n"
        f"[services local]\ns3 =\n  endpoint_url = {url}/\nsts =\n  endpoint_url = no\n"
        + "".join(f"[profile {name}]\n{text}\n" for name, (text, _) in refused.items())
    )
    renew(folder / "credentials", f"[shop]\n{keys('old')}[other]\n{keys('other')}")

    def admit(*signs):
        bucket.admits = lambda request, _name: all(it in str(request.headers) for it in signs)

    monkeypatch.setenv("AWS_PROFILE", "sso")
    server = started(node)
    listed = trefoil("backup", "list", "--from", STORE, "--json")
    assert json.loads(listed.stdout) and "takes precedence" in listed.stderr and server.says("takes precedence")
    assert field(server, "warning") == ""
    server.terminate()

    for name in ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "ENDPOINT", "ALLOW_HTTP", "REGION"):
        monkeypatch.delenv(f"AWS_{name}")
    ran = trefoil("server", "--port", server.port, "--data-dir", tmp_path / "unused", "--backup-to", STORE)
    assert ran.returncode > 0 and 'cannot use AWS_PROFILE "sso"' in ran.stderr
    for name, (_, message) in (refused | {"absent": ("", "unset AWS_PROFILE")}).items():
        monkeypatch.setenv("AWS_PROFILE", name)
        assert message in refusal("list", "--from", STORE)

    monkeypatch.setenv("AWS_PROFILE", "shop")
    admit("Credential=old/", "/eu-north-1/")
    server.restart()
    archive_a_write(server)
    renew(folder / "credentials", f"[shop]\n{keys('new')}aws_session_token = renewed")
    admit("Credential=new/", "x-amz-security-token: renewed")
    archive_a_write(server)
    server.terminate()

    monkeypatch.setenv("AWS_PROFILE", "default")
    monkeypatch.setenv("AWS_REGION", "ap-south-1")
    admit("Credential=default/", "/ap-south-1/")
    backup("verify", "--from", STORE)


@pytest.mark.needs("openssl")
@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "SSL_CERT_DIR"])
def test_a_renewed_ca_bundle_is_used(tmp_path, bucket, node, monkeypatch, variable):
    def replace_certificate():
        files, context = localhost_tls(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(files["tls_cert_file"], files["tls_key_file"])
        bucket.tls = context
        return files["tls_cert_file"].read_text()

    bundle = tmp_path / "trusted" / "bundle.pem"
    bundle.parent.mkdir()
    bundle.write_text(replace_certificate())
    monkeypatch.setenv(variable, str(bundle if variable == "SSL_CERT_FILE" else bundle.parent))
    monkeypatch.setenv("AWS_ENDPOINT", f"https://localhost:{bucket.server_port}")
    server = started(node)

    certificate = replace_certificate()
    until(lambda: "invalid peer certificate" in field(server, "last_error"))
    assert "SSL_CERT_FILE" in refusal("list", "--from", STORE)
    bundle.write_text(certificate)
    archive_a_write(server)
