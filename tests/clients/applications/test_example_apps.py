"""The guestbooks in examples/python and examples/node keep a user's session across web processes and followers.

A request without a usable cookie sees every write. So the tests start from an older cookie, with which the lagging
follower returns stale data unless the middleware has replaced or rejected it.
"""

import base64
import hmac
import os
import re
import socket
import subprocess
import textwrap
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import pytest
import tools
from clusters import until
from conftest import free_port
from harness.clusters.zones import settled
from harness.features.guestbooks import DATABASE, ROOT, SECRET, Browser, Site, command
from itsdangerous import Signer

pytestmark = pytest.mark.trefoil

COOKIE = "trefoil-session"
TUTORIAL = ROOT / "docs/tutorial/first-application.md"


@pytest.fixture(scope="module", params=["python", "node"])
def language(request):
    if request.param == "node":
        tools.require("node")
    return request.param


@pytest.fixture(scope="module")
def site(language, tmp_path_factory):
    with Site(tmp_path_factory.mktemp(language), language) as shared:
        yield shared.start()


@pytest.fixture
def own_site(language, tmp_path):
    with Site(tmp_path, language) as empty:
        yield empty


@pytest.fixture(scope="module")
def faulty(site):
    return site.web(site.slow_node, has_test_routes=True)


def signed(language, token):
    if language == "python":
        return Signer(SECRET, salt=COOKIE).sign(token).decode()
    signature = base64.b64encode(hmac.digest(SECRET.encode(), token.encode(), "sha256")).decode().rstrip("=")
    return quote(f"s:{token}.{signature}", safe="")


def test_without_the_middleware_reads_are_stale_and_go_back_in_time(site):
    slow, fast = (site.web(node, SESSIONS="off") for node in (site.slow_node, site.fast_node))
    user = Browser()
    user.read(slow)
    with site.lagging():
        user.sign(fast, "no cookie")
        assert "no cookie" in user.read(fast)
        assert "no cookie" not in user.read(slow)
    assert not user.cookies


def test_a_user_reads_their_write_and_other_users_do_not_wait_for_it(site):
    writer, other = site.visitor(), site.visitor()
    with site.lagging():
        for message, port in (("through fast", site.fast), ("through slow", site.slow)):
            before = writer.copy()
            writer.sign(port, message)
            assert writer.read(site.slow)[0] == writer.read(site.fast)[0] == message
            # This runs on the pooled connection that the writer has just used.
            assert message not in other.read(site.slow)
            if port == site.fast:
                assert message not in before.read(site.slow)


def test_reads_never_go_back_in_time(site):
    reader = site.visitor()
    with site.lagging():
        Browser().sign(site.fast, "from somebody else")
        assert "from somebody else" not in reader.read(site.slow)
        until(lambda: "from somebody else" in reader.read(site.fast), "replication")
        assert "from somebody else" in reader.read(site.slow)


def test_users_at_the_same_time_keep_their_own_sessions(site):
    def visit(number, user):
        for turn in range(3):
            assert "not for readers" not in readers[number].read(site.slow)
            user.sign(site.fast, f"user {number}, turn {turn}")
            assert f"user {number}, turn {turn}" in user.read(site.slow)

    writers, readers = ([site.visitor() for _ in range(6)] for _ in range(2))
    with site.lagging(), ThreadPoolExecutor(6) as threads:
        Browser().sign(site.fast, "not for readers")
        list(threads.map(visit, range(6), writers))


def test_a_late_response_does_not_take_the_session_back(site):
    user = site.visitor()
    Browser().sign(site.fast, "moves the token")
    with site.lagging():
        late = user.copy().request(site.slow)
        assert COOKIE in late.cookies()
        user.sign(site.fast, "overtakes")
        user.receive(late)
        assert "overtakes" not in Browser({COOKIE: user.cookies[COOKIE]}).read(site.slow)
        for _ in range(2):
            assert "overtakes" in user.read(site.slow)
            assert len(user.cookies) == 2


def test_an_unusable_cookie_starts_a_session_that_sees_every_write(site):
    good = site.visitor().cookies[COOKIE]
    token = re.search(r"t1(\.\w+){4}|t2(\.[\w-]+){6}", good)[0]
    assert signed(site.language, token) == good
    tampered = f"{good[: good.rindex('.')]}.{'A' * 27}"
    with site.lagging():
        Browser().sign(site.fast, "unusable")
        assert "unusable" not in Browser({COOKIE: good}).read(site.slow)
        for value in (None, "", tampered, token, "%ff\xe9", 'j:{"a":1}', "x" * 8000, signed(site.language, "no-token")):
            user = Browser({} if value is None else {COOKIE: value})
            for _ in range(2):
                assert "unusable" in user.read(site.slow), value
            assert user.cookies[COOKIE].count(".") == good.count(".")


def test_a_cookie_from_another_cluster_is_reported_once(site, own_site):
    user = Browser()
    user.sign(own_site.web(own_site.node()), "elsewhere")
    assert user.request(site.fast, "POST", message="refused").status == 409
    assert not {"elsewhere", "refused"} & set(user.read(site.fast))


@pytest.mark.parametrize(("route", "status"), [("crash", 500), ("disconnect", 200)])
def test_a_write_stays_in_the_session_if_the_request_goes_wrong(site, faulty, route, status):
    user = site.visitor()
    with site.lagging():
        assert user.request(faulty, "POST", f"/{route}").status == status
        assert user.read(site.slow)[0] == f"before a {route}"


def test_express_handles_streamed_and_abandoned_responses(tmp_path):
    tools.require("node")
    with Site(tmp_path, "node") as site:
        faulty = site.start().web(site.slow_node, has_test_routes=True)
        with socket.create_connection(("127.0.0.1", faulty)) as abandoned:
            abandoned.sendall(b"POST /hang HTTP/1.1\r\nHost: localhost\r\n\r\n")
            until(lambda: Browser().read(site.fast) == ["before a hang"], "the write")
        user = site.visitor()
        with site.lagging():
            assert user.request(faulty, "POST", "/stream").status == 200
            assert user.read(site.slow)[0] == "while streaming"
        late = user.request(faulty, "POST", "/late")
        assert (late.status, late.text) == (200, "complete")
        # The client must expect the protocol that the middleware's RESET selects.
        assert user.request(faulty, "GET", "/entries").text == '[["events",[["1-1",["field","value"]]]]]'


def test_a_new_connection_resumes_the_session(site):
    user, other = site.visitor(), site.visitor()
    with site.lagging():
        user.sign(site.fast, "reconnected")
        assert site.slow_node.ask("CLIENT", "KILL", "TYPE", "normal") > 0
        # A request fails if it takes a connection before the client has noticed that it is closed.
        assert "reconnected" in until(lambda: (it := user.request(site.slow)).status != 503 and it).messages()
        assert "reconnected" not in until(lambda: (it := other.request(site.slow)).status != 503 and it).messages()


def test_a_failover_that_loses_a_write_is_reported_to_its_author_alone(own_site):
    site = own_site.start()
    author, other = site.visitor(), site.visitor()
    other.sign(site.fast, "kept")
    with site.lagging():
        author.sign(site.fast, "lost")
        site.leader.kill()
        site.link.close()
        # The follower lacks the write and has no leader, so it refuses to answer instead of showing stale data.
        for user in (author, Browser()) * 2:
            reply = user.request(site.slow)
            assert (reply.status, reply.headers["Retry-After"]) == (503, "1")
        assert other.read(site.slow) == ["kept"]
        site.slow_node.lead()
        reply = until(lambda: (it := author.request(site.slow)).status != 503 and it, "a new leader")
    assert reply.status == 409 and "were lost" in reply.text
    assert author.read(site.slow) == other.read(site.slow) == ["kept"]
    author.sign(site.slow, "again")
    assert author.read(site.slow) == ["again", "kept"]


def test_a_session_survives_an_automatic_failover(own_site):
    first = own_site.node()
    nodes = [first, *(own_site.node(join=f"127.0.0.1:{first.peer_port}") for _ in range(2))]
    settled(nodes)
    ports = {node: own_site.web(node) for node in nodes}
    leader = until(lambda: next((node for node in nodes if node.info()["role"] == "master"), None), "a leader")
    one, two = (ports[node] for node in nodes if node is not leader)
    user = Browser()
    until(lambda: user.request(one, "POST", message="before").status == 303, "a write")
    leader.kill()
    assert user.request(ports[leader]).status == 503
    for port, message in ((one, "after"), (two, "later")):
        reply = until(lambda p=port, m=message: (it := user.request(p, "POST", message=m)).status != 503 and it)
        assert reply.status == 303
    messages = until(lambda: (it := user.request(one)).status != 503 and it).messages()
    assert list(dict.fromkeys(messages)) == ["later", "after", "before"]


def test_messages_stay_text_and_bad_forms_are_refused(site):
    user, message = Browser(), "<script>alert('é')</script> &amp; \"{{ 7*7 }}\" <%= 7*7 %> 🌿"
    user.sign(site.fast, message)
    for form, status in (({}, 400), ({"message": " "}, 400), ({"message": "x" * 201}, 400), ({"x": "x" * 20_000}, 413)):
        assert user.request(site.fast, "POST", **form).status == status
    page = user.request(site.slow)
    assert page.messages()[0] == message
    assert "<script" not in page.text


def test_a_failed_write_is_not_mistaken_for_a_loss_or_for_safe_to_repeat(own_site):
    node = own_site.node()
    port = own_site.web(node)
    with node.one(db=DATABASE) as client:
        client.set("guestbook", "of the wrong type")
    reply = Browser().request(port, "POST", message="LOSTBRANCH")
    assert reply.status == 503 and "before you send it again" in reply.text


def test_cookies_are_private_to_the_site_and_the_user(site):
    for port, is_secure in ((site.fast, True), (site.web(site.fast_node, COOKIE_SECURE="off"), False)):
        reply = Browser().request(port)
        assert "private" in reply.headers["Cache-Control"]
        assert len(reply.cookies()) == 2
        for cookie in reply.cookies().values():
            flags = [cookie[flag] for flag in ("httponly", "samesite", "path", "max-age")]
            assert (flags, bool(cookie["secure"])) == ([True, "Lax", "/", "3600"], is_secure)


def test_the_application_needs_a_secret(language):
    port = free_port()
    env = os.environ | {"COOKIE_SECRET": "short", "PORT": str(port)}
    folder = ROOT / "examples" / language
    result = subprocess.run(command(language, port), cwd=folder, env=env, capture_output=True, text=True, timeout=60)
    assert result.returncode == 1 and "Set COOKIE_SECRET" in result.stderr


@pytest.mark.parametrize(("fence", "files"), [("python", "python/*.py"), ("js", "node/*.js")])
def test_the_tutorial_quotes_the_sources(fence, files):
    sources = [path.read_text().splitlines() for path in (ROOT / "examples").glob(files)]
    excerpts = re.findall(rf"^```{fence}\n(.*?)\n```", TUTORIAL.read_text(), flags=re.MULTILINE | re.DOTALL)
    assert excerpts
    for excerpt in excerpts:
        size = len(excerpt.splitlines())
        passages = ("\n".join(lines[at : at + size]) for lines in sources for at in range(len(lines)))
        assert excerpt in map(textwrap.dedent, passages), excerpt
