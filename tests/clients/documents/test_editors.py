"""Real editors on the WebSocket listener: the example in Chromium, y-websocket, Hocuspocus's provider and pycrdt."""

import asyncio
import concurrent.futures
import contextlib
import json
import os
import pathlib
import re
import signal
import subprocess

import pycrdt
import pytest
import tools
import websockets
from clusters import SlowLink, node, until  # noqa: F401
from conftest import binary
from deployments import Deployment
from harness.clients.browser import SECONDS, browser  # noqa: F401
from playwright.sync_api import expect
from ports import free_base_port, free_port
from tools import APPS, ROOT

pytestmark = pytest.mark.trefoil

EXAMPLE = ROOT / "examples" / "editor"
KEY = "notes"
PROVIDERS = ["y-websocket", "hocuspocus"]
# CodeMirror draws remote cursors and the placeholder inside its lines.
SHOWN_TEXT = """() => [...document.querySelectorAll(".cm-line")].map(line => {
    const copy = line.cloneNode(true);
    copy.querySelectorAll(".cm-ySelectionCaret, .cm-placeholder").forEach(widget => widget.remove());
    return copy.textContent;
}).join("\\n")"""


def listener():
    return {"websocket": f"127.0.0.1:{free_port()}", "threads": 1}


def url_of(server):
    return f"ws://{server.options['websocket']}"


def stored(server, key=KEY):
    return (server.ask("DOC.GET", key) or b"").decode()


def wait_stored(servers, text):
    for server in servers:
        until(lambda server=server: stored(server) == text, f"{text!r} on port {server.port}")


def yjs_clients(scenario, **arguments):
    words = ["node", APPS / "yjs_clients.js", scenario, json.dumps({"key": KEY, **arguments})]
    environment = tools.node_environment()
    ran = subprocess.run(words, env=environment, capture_output=True, text=True, timeout=5 * SECONDS)
    assert ran.returncode == 0, ran.stderr
    return json.loads(ran.stdout)


@contextlib.contextmanager
def example(folder, *arguments):
    """Runs the example's command, and yields its process and the two URLs that it prints."""
    tools.require("node")
    log, port = folder / "example.log", free_port()
    with log.open("wb") as output:
        words = ["node", EXAMPLE / "start.js", f"--port={port}", *arguments]
        process = subprocess.Popen(words, cwd=folder, stdout=output, stderr=output, start_new_session=True)

    def urls():
        return re.findall(rf"http://127\.0\.0\.1:{port}/\w+/", log.read_text())

    try:
        until(lambda: process.poll() is not None or len(urls()) == 2, "the example's URLs", 2 * SECONDS)
        assert process.poll() is None, log.read_text()
        yield process, urls()
    finally:
        process.terminate()
        process.wait(SECONDS)


@contextlib.contextmanager
def editors(browser, urls):
    """Opens connected pages in one browser profile. A script error or a request to another host fails the test."""
    problems = []
    with contextlib.closing(browser.new_context()) as context:
        context.on("weberror", lambda error: problems.append(error.error))
        context.on("request", lambda request: request.url.startswith(tuple(urls)) or problems.append(request.url))
        pages = [context.new_page() for _ in urls]
        for page, url in zip(pages, urls, strict=True):
            page.goto(url)
            expect(page.locator("#status")).to_have_text("Connected")
        yield pages
    assert not problems


def wait_shown(pages, text):
    for page in pages:
        until(lambda page=page: page.evaluate(SHOWN_TEXT) == text, f"{text!r} on {page.url}")


def type_together(pages, *phrases):
    """Types one phrase on each page, alternating between the pages after every key."""
    for keys in zip(*phrases, strict=True):
        for page, key in zip(pages, keys, strict=True):
            page.keyboard.type(key)


@pytest.fixture
def regions(node):
    """Three nodes in `us`, one in `eu`, and the links that carry all traffic between the two regions."""
    names = ["us", "us", "us", "eu"]
    links = [SlowLink(0) for _ in names]
    for link in links:
        link.target = free_port()

    def start(at):
        ports = [link.target if name == names[at] else link.port for name, link in zip(names, links, strict=True)]
        members = ",".join(f"{name}=127.0.0.1:{port}" for name, port in zip(names, ports, strict=True))
        join = {"join": f"127.0.0.1:{links[0].target}"} if at in (1, 2) else {}
        return node(region=names[at], regions=members, peer=f"127.0.0.1:{links[at].target}", **join, **listener())

    *us, eu = (start(at) for at in range(len(names)))
    until(lambda: all(server.info("cluster").get("cluster_voters") == 3 for server in us), "three voters")
    yield us, eu, links
    for link in links:
        link.close()


def test_two_browsers_type_through_a_partition_and_a_leader_kill(browser, regions, tmp_path):
    us, eu, links = regions
    leader, *survivors = sorted(us, key=lambda server: server.info()["role"] != "master")
    flags = [f"--region=us={','.join(map(url_of, [leader, *survivors]))}", f"--region=eu={url_of(eu)}"]
    with example(tmp_path, *flags) as (_, urls), editors(browser, urls) as pages:
        pages[0].keyboard.type("Plan: ")
        wait_shown(pages, "Plan: ")
        pages[1].keyboard.press("End")
        for page, other in zip(pages, ("eu", "us"), strict=True):
            expect(page.locator(".cm-ySelectionInfo")).to_have_text([other])

        for link in links:
            link.sever()
        type_together(pages, "west types first ", "EAST TYPES ALONG ")
        wait_stored([leader], "Plan: west types first ")
        expect(pages[0].locator("#server")).to_have_text(url_of(leader))
        leader.kill()
        type_together(pages, "without a leader ", "AND KEEPS TYPING ")
        wait_stored(survivors, "Plan: west types first without a leader ")
        type_together(pages, "and with a new one. ", "ALL THE WHILE, TOO. ")
        west = "west types first without a leader and with a new one. "
        east = "EAST TYPES ALONG AND KEEPS TYPING ALL THE WHILE, TOO. "
        wait_stored(survivors, f"Plan: {west}")
        wait_stored([eu], f"Plan: {east}")
        wait_shown(pages[:1], f"Plan: {west}")
        wait_shown(pages[1:], f"Plan: {east}")

        for link in links:
            link.mend()
        until(lambda: len(stored(eu)) >= len(f"Plan: {west}{east}"), "the merge")
        merged = stored(eu)
        assert merged in (f"Plan: {west}{east}", f"Plan: {east}{west}")
        wait_shown(pages, merged)
        pages[0].keyboard.press("Control+Home")
        pages[1].keyboard.press("Control+End")
        type_together(pages, "one ", "DONE")
        wait_shown(pages, f"one {merged}DONE")
        wait_stored([*survivors, eu], f"one {merged}DONE")
        # Presence is not logged, so the reconnected page sees the other cursor when it moves or is renewed.
        pages[1].keyboard.press("ArrowLeft")
        for page, other in zip(pages, ("eu", "us"), strict=True):
            expect(page.locator(".cm-ySelectionInfo")).to_have_text([other])


def test_the_example_starts_with_one_command_and_stops_on_ctrl_c(browser, tmp_path):
    offsets = [0, 1, 5, 6, 1000, 1001, 2000, 2001, 2002, 2003]
    port = free_base_port(offsets)
    flags = [f"--binary={pathlib.Path(binary()).resolve()}", f"--base-port={port}", f"--websocket={port + 5}"]
    with example(tmp_path, *flags) as (process, urls):
        with editors(browser, urls) as (us, eu):
            expect(us.locator("#region")).to_have_text("us")
            expect(eu.locator("#server")).to_have_text(f"ws://127.0.0.1:{port + 6}")
            us.keyboard.type("hello")
            wait_shown([eu], "hello")
            expect(eu.locator("#present li")).to_have_text(["eu (you)", "us"])

            eu.get_by_role("button", name="Go offline").click()
            expect(eu.locator("#status")).to_have_text("Offline")
            expect(us.locator("#present li")).to_have_text(["us (you)"])
            eu.get_by_label("Document").press("End")
            eu.keyboard.type(" again")
            eu.get_by_role("button", name="Go online").click()
            wait_shown([us, eu], "hello again")

        nodes = [int(path.read_text()) for path in tmp_path.glob("trefoil-editor/node-*/trefoil.pid")]
        assert len(nodes) == 2
        # A terminal sends Ctrl-C to the whole process group.
        os.killpg(process.pid, signal.SIGINT)
        assert process.wait(SECONDS) == 0, (tmp_path / "example.log").read_text()
    assert not [pid for pid in nodes if pathlib.Path(f"/proc/{pid}").exists()]


class WebSocketDeployment(Deployment):
    def launch(self, number, **options):
        return super().launch(number, **options, **listener())


@pytest.fixture
def world(tmp_path):
    deployment = WebSocketDeployment(tmp_path, {"websocket_secret": "a-secret-that-all-the-nodes-share"})
    yield deployment
    for server in deployment.nodes:
        server.kill()


def test_both_providers_edit_together_across_regions_with_tokens(world):
    world.start("region-follower")
    places = dict(zip(("leader", "remote", "follower"), world.nodes, strict=True))
    tokens = {access: world.origin.ask("DOC.TOKEN", KEY, access, "EX", 3600).decode() for access in ("READ", "WRITE")}

    def client(kind, place, access):
        return {"name": f"{access}-{kind}@{place}", "kind": kind, "url": url_of(places[place]), "token": tokens[access]}

    writers = [client(kind, place, "WRITE") for place in places for kind in PROVIDERS]
    readers = [client(kind, "remote", "READ") for kind in PROVIDERS]
    text, *others = yjs_clients("collaborate", writers=writers, readers=readers, words=20)
    assert set(others) == {text}
    for name in (writer["name"] for writer in writers):
        assert [word for word in text.split() if word.startswith(name)] == [f"{name}:{at}" for at in range(20)]
    wait_stored(world.nodes, text)


@pytest.mark.parametrize(("writer", "reader"), [PROVIDERS, PROVIDERS[::-1]])
def test_rich_text_survives_compaction_and_restarts(node, writer, reader):
    server = node(**listener())
    clients = [{"kind": kind, "url": url_of(server)} for kind in (writer, reader)]
    written = yjs_clients("writeRich", writer=clients[0], reader=clients[1])
    assert {"insert": {"image": "diagram.png"}, "attributes": {"width": 120}} in written["delta"]
    assert {"insert": "bold ", "attributes": {"bold": True}} in written["delta"]
    assert written["xml"] == '<heading level="2">Überschrift</heading><paragraph>some <em>emphasis</em></paragraph>'
    assert written["map"]["thumbnail"] == {"bytes": [0, 127, 255]}
    assert written["array"] == [1, {"kind": "circle"}, [2, 3]]

    def assert_intact():
        assert yjs_clients("readRich", readers=clients) == [written, written]
        assert stored(server) == "Title\nplain bold 😀 link"

    assert_intact()
    assert server.ask("DOC.COMPACT", KEY) == 1
    assert_intact()
    assert server.terminate() == 0
    server.restart()
    assert_intact()


class Channel:
    """Adapts a WebSocket connection to pycrdt's provider."""

    path = KEY

    def __init__(self, connection):
        self.send, self.recv = connection.send, connection.recv

    def __aiter__(self):
        return self

    async def __anext__(self):
        return await self.recv()


def test_pycrdt_edits_and_sees_commands(node):
    server = node(**listener())
    server.ask("DOC.SET", KEY, "from a command")

    async def edit():
        doc = pycrdt.Doc()
        text = doc.get("text", type=pycrdt.Text)
        async with (
            asyncio.timeout(SECONDS),
            websockets.connect(f"{url_of(server)}/{KEY}", proxy=None) as connection,
            pycrdt.Provider(doc, Channel(connection)) as provider,
        ):
            await provider.synced.wait()
            assert str(text) == "from a command"
            del text[:5]
            text += ", pycrdt 🐍"
            await asyncio.to_thread(wait_stored, [server], "a command, pycrdt 🐍")
            server.ask("DOC.APPEND", KEY, " and DOC.APPEND")
            while str(text) != "a command, pycrdt 🐍 and DOC.APPEND":
                await asyncio.sleep(0.01)

    # Playwright keeps an event loop running on the main thread.
    with concurrent.futures.ThreadPoolExecutor(1) as thread:
        thread.submit(asyncio.run, edit()).result()
