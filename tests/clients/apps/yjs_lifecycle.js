// Unmodified providers and Tiptap documents, driven by test_editor_lifecycle.py: node yjs_lifecycle.js ARGUMENTS_AS_JSON
// The named scenarios run at once, each on its own keys. Commands go to `port`, and editors to `near` and `far`.
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { inspect, isDeepStrictEqual } = require("node:util");
const { HocuspocusProvider, HocuspocusProviderWebsocket } = require("@hocuspocus/provider");
const { getSchema } = require("@tiptap/core");
const { StarterKit } = require("@tiptap/starter-kit");
const { updateYFragment, yXmlFragmentToProseMirrorRootNode } = require("@tiptap/y-tiptap");
const Redis = require("ioredis");
const { WebsocketProvider } = require("y-websocket");
const Y = require("yjs");

globalThis.WebSocket = require("ws");
process.setMaxListeners(0);

const { scenarios, port, near, far, tag } = JSON.parse(process.argv[2]);
const DEADLINE_MS = 60_000;
const OVERWRITES = 2000;
const KINDS = ["hocuspocus", "y-websocket"];
const DELETED = "the document was deleted or replaced";
const schema = getSchema([StarterKit]);
const redis = new Redis(port, "127.0.0.1");

const command = (name, ...words) => redis.call(`DOC.${name}`, ...words);
const storedJson = async (key, ...root) => JSON.parse(await command("GET", key, "JSON", ...root));
const info = async (key, field) => (await command("INFO", key)).find((_, at, all) => all[at - 1] === field);

async function mint(key, access = "WRITE", ...options) {
  const generation = (await redis.exists(key)) && (await info(key, "generation"));
  if (generation) options.push("GENERATION", generation);
  return command("TOKEN", key, access, ...options);
}

async function eventually(get, expected = true) {
  const deadline = Date.now() + DEADLINE_MS;
  for (let found; !isDeepStrictEqual((found = await get()), expected); await sleep(50)) {
    assert(Date.now() < deadline, `${get} is ${inspect(found, { depth: 9 })}, not ${inspect(expected, { depth: 9 })}`);
  }
}

function connect(kind, url, key, token, doc = new Y.Doc(), options = {}) {
  const editor = { doc, text: doc.getText("text"), closes: [], refusals: 0 };
  if (kind === "y-websocket") {
    editor.provider = new WebsocketProvider(url, encodeURIComponent(key), doc, { params: { token }, disableBc: true });
    editor.provider.on("closed", ({ reason }) => editor.closes.push(reason));
    editor.provider.messageHandlers[2] = () => editor.refusals++;
  } else {
    editor.provider = new HocuspocusProvider({ url: `${url}/collaboration`, name: key, document: doc, token, ...options });
    editor.provider.on("close", ({ event }) => editor.closes.push(event.reason));
    editor.provider.on("message", ({ message }) => {
      message.readVarString();
      if (message.readVarUint() === 8 && message.readVarUint() === 0) editor.refusals++;
    });
    editor.provider.attach();
  }
  return editor;
}

async function synced(editor) {
  await eventually(() => (editor.provider.synced && !editor.provider.unsyncedChanges) || editor.closes);
  return editor;
}

const open = async (kind, url, key, doc) => synced(connect(kind, url, key, await mint(key), doc));

/** A copy as y-indexeddb loads it. */
function reloaded(doc, copy = new Y.Doc()) {
  Y.applyUpdate(copy, Y.encodeStateAsUpdate(doc));
  return copy;
}

async function offlineCopy(kind, key, text) {
  const editor = await open(kind, near, key);
  await eventually(() => editor.text.toString(), text);
  editor.provider.destroy();
  return editor.doc;
}

async function readOnly(key, kind) {
  await command("SET", key, "one two three");
  await command("SET", key, "one three");
  const [copy, token] = [await offlineCopy(kind, key, "one three"), await mint(key, "READ")];
  await synced(connect(kind, near, key, token, reloaded(copy)));
  const edited = [reloaded(copy), reloaded(copy)];
  edited[0].getText("text").insert(9, " four");
  edited[1].getText("text").delete(0, 4);
  for (const doc of edited) {
    const reader = connect(kind, far, key, token, doc);
    await eventually(() => reader.refusals > 0);
    assert.notEqual(reader.provider.unsyncedChanges, 0);
    reader.provider.destroy();
  }
  assert.equal(await command("GET", key), "one three");
  await Promise.all(edited.map((doc) => open(kind, far, key, doc)));
  await eventually(() => command("GET", key), "three four");
}

/** Each document's token fails once, in another way, while one more document keeps the socket open. */
async function sharedSocket(prefix) {
  const websocketProvider = new HocuspocusProviderWebsocket({ url: `${far}/api/collaboration?tenant=1` });
  const attach = (key, token) => connect("hocuspocus", far, key, token, undefined, { websocketProvider });
  const steady = await synced(attach(prefix, await mint(prefix)));
  const fail = () => Promise.reject(new Error("the backend is down"));
  const attempts = [[fail], [() => "invalid"], [(key) => mint(key, "WRITE", "EX", 2), fail]];
  const recover = async (tokens, at) => {
    const key = `${prefix}:${at}`;
    const editor = attach(key, () => (tokens.shift() ?? mint)(key));
    await eventually(() => tokens.length === 0);
    editor.text.insert(0, "typed on");
    await eventually(() => editor.provider.isAuthenticated);
    await synced(editor);
    await eventually(() => command("GET", key), "typed on");
    await command("APPEND", key, "!");
    await eventually(() => editor.text.toString(), "typed on!");
  };
  await Promise.all(attempts.map(recover));
  assert.deepEqual(steady.closes, []);
}

const text = (text, ...marks) => ({ type: "text", text, marks });
const node = (type, content, attrs) => ({ type, content, attrs });
const paragraph = (...content) => node("paragraph", content);
const list = (...items) => node("bulletList", items.map((item) => node("listItem", [paragraph(text(item))])));
const normal = (json) => JSON.parse(JSON.stringify(schema.nodeFromJSON(json).toJSON()));
const shown = (doc) => normal(yXmlFragmentToProseMirrorRootNode(doc.getXmlFragment("default"), schema).toJSON());

/** Changes a document as Tiptap's collaboration extension does. */
function edit(doc, content) {
  const meta = { mapping: new Map(), isOMark: new Map() };
  doc.transact(() => updateYFragment(doc, doc.getXmlFragment("default"), schema.nodeFromJSON(content), meta));
}

async function tiptap(key, kind) {
  const link = { type: "link", attrs: { href: "/manual" } };
  const first = (end) => node("doc", [
    node("heading", [text("Plan 😀")], { level: 2 }),
    paragraph(text("Read "), text("the manual", { type: "bold" }, link), node("hardBreak"), text("today")),
    paragraph(),
    list("one", "two"),
    paragraph(text(end)),
  ]);
  const second = (end) => node("doc", [
    node("heading", [text("Spam")], { level: 1 }),
    paragraph(text("Read the ", { type: "italic" }), text("manual")),
    node("codeBlock", [text("x = 1")]),
    paragraph(text(end)),
  ]);
  const plain = "Plan 😀\nRead the manual\ntoday\n\none\ntwo\nEnd.";
  const [author, watcher] = await Promise.all([open(kind, near, key), open(kind, far, key)]);
  edit(author.doc, first("End."));
  await eventually(() => command("GET", key), plain);
  assert.deepEqual(normal(await storedJson(key, "default")), normal(first("End.")));
  await command("VERSION", "SAVE", key, "v1");
  edit(author.doc, second("End."));
  await eventually(() => command("GET", key, "TEXT", "default"), "Spam\nRead the manual\nx = 1\nEnd.");
  await eventually(() => shown(watcher.doc), normal(second("End.")));
  assert.equal(await command("VERSION", "GET", key, "v1"), plain);
  const version = JSON.parse(await command("VERSION", "GET", key, "v1", "JSON"));
  assert.deepEqual(normal(version.default), normal(first("End.")));

  const offline = reloaded(watcher.doc);
  edit(offline, second("End. Offline."));
  await command("COMPACT", key);
  assert.equal(await command("VERSION", "REVERT", key, "v1"), 1);
  for (const { doc } of [author, watcher]) await eventually(() => shown(doc), normal(first("End.")));
  for (const { doc } of [await open(kind, far, key, offline), await open(kind, near, key), author, watcher]) {
    await eventually(() => shown(doc), normal(first("End. Offline.")));
  }
}

/** The token of a deleted document, and any copy of it, stay out of the next document of that name. */
async function deleted(key, kind) {
  const [early, gone] = [await mint(key), `${key}:gone`];
  await command("SET", `${key}:template`, "new");
  await redis.copy(`${key}:template`, key);
  for (const each of [key, gone]) await command("SET", each, "secret");
  const [old, copy, goneCopy] = [await mint(key), await offlineCopy(kind, key, "secret"), await offlineCopy(kind, gone, "secret")];
  await redis.del(key, gone);
  await redis.copy(`${key}:template`, key);
  const current = await open(kind, far, key);
  const [loadsLate, stranger] = [await open(kind, far, key), connect(kind, far, key, old)];
  reloaded(copy, loadsLate.doc);
  const returning = [old, early, await mint(key)].map((token) => connect(kind, far, key, token, reloaded(copy)));
  returning.push(connect(kind, near, gone, await mint(gone), goneCopy));
  returning.forEach(({ doc }) => doc.getMap("notes").set("offline", "secret"));
  for (const editor of [...returning, loadsLate, stranger]) {
    await eventually(() => editor.closes.includes(DELETED));
    assert.notEqual(editor.provider.unsyncedChanges, 0);
  }
  assert.deepEqual([await storedJson(key), await redis.exists(gone)], [{ text: [{ insert: "new" }] }, 0]);
  assert.deepEqual([current.text.toString(), stranger.text.toString()], ["new", ""]);
}

/** A document that was exported and imported still takes its copies. */
async function imported(key) {
  await command("SET", key, "kept");
  const copy = await offlineCopy("hocuspocus", key, "kept");
  await redis.restore(key, 0, await redis.dumpBuffer(key), "REPLACE");
  copy.getText("text").insert(4, " offline");
  await open("hocuspocus", far, key, copy);
  await eventually(() => command("GET", key), "kept offline");
}

async function whiteboard(key, kind) {
  const doc = new Y.Doc();
  const shapes = doc.getMap("shapes");
  doc.transact(() => {
    for (let at = 0; at < OVERWRITES; at++) shapes.set(`shape${at % 20}`, { x: at, y: at / 4 });
  });
  const artist = await open(kind, far, key, doc);
  await eventually(() => storedJson(key, "shapes"), shapes.toJSON());
  await command("APPEND", key, "title");
  await eventually(() => artist.text.toString(), "title");
  assert((await info(key, "size")) > 4 * OVERWRITES);
  assert((await command("REBUILD", key)) < 1000);
  await eventually(() => artist.closes.includes(DELETED));
  artist.provider.destroy();
  const [stale, fresh] = [connect(kind, far, key, await mint(key), doc), await open(kind, far, key)];
  assert.deepEqual(fresh.doc.getMap("shapes").toJSON(), shapes.toJSON());
  fresh.doc.getMap("shapes").set("shape0", "moved");
  await eventually(() => stale.closes.includes(DELETED));
  await eventually(() => storedJson(key, "shapes"), { ...shapes.toJSON(), shape0: "moved" });
  assert((await info(key, "size")) < 2000);
}

/** Nearly a full document, with 600,000 values, is written offline. */
async function large(key, kind) {
  const doc = new Y.Doc();
  doc.getText("text").insert(0, "x".repeat(15 << 20));
  doc.getArray("points").push(Array(600_000).fill(true));
  await open(kind, far, key, doc);
  await eventually(() => redis.exists(key), 1);
  const reader = await open(kind, near, key);
  await eventually(() => [reader.text.length, reader.doc.getArray("points").length], [15 << 20, 600_000]);
}

/** Random edits of nested types are read and reverted, with Yjs as the reference. */
async function randomReverts(key) {
  let seed = 1;
  const below = (bound) => (seed = (seed * 48271) % 2147483647) % bound;
  const pick = (...choices) => choices[below(choices.length)];
  const value = () => pick(-70, 2 ** 40, 0.1, 1.5, 'a"\n', null, { b: [true] }, Uint8Array.of(8, 255), new Y.Map(), new Y.Array(), new Y.Text("t"));
  function change(type) {
    const at = type instanceof Y.Map ? pick("a", "b", "c") : below(type.length + 1);
    const [child, count] = [type.get?.(at), Math.min(1 + below(4), type.length - at)];
    const formats = pick({}, { bold: true }, { bold: null, color: pick("red", "blue") });
    if (child instanceof Y.AbstractType && below(5)) change(child);
    else if (below(4) === 0) type.delete(at, count);
    else if (type instanceof Y.Map) type.set(at, value());
    else if (type instanceof Y.Array) type.insert(at, [value(), value()]);
    else if (below(3) === 0) type.format(at, count, formats);
    else if (below(6) === 0) type.insertEmbed(at, { image: below(3) }, formats);
    else type.insert(at, pick("wörd ", "a b", "\n"), formats);
  }
  const units = (delta) => delta.flatMap(({ insert, attributes }) => (insert.image === undefined ? [...insert] : [insert]).map((unit) => [unit, attributes]));
  const comparable = ({ text = [], map = {}, array = [] }) =>
    JSON.parse(JSON.stringify([units(text), map, array], (_, it) => (it instanceof Uint8Array ? [...it] : it)));
  const contents = (doc) => comparable({ text: doc.getText("text").toDelta(), map: doc.getMap("map").toJSON(), array: doc.getArray("array").toJSON() });
  const [editor, saved] = [await open("hocuspocus", near, key), []];
  const { doc } = editor;
  for (let round = 0; round < 40; round++) {
    for (let step = 0; step < 30; step++) change(pick(editor.text, doc.getMap("map"), doc.getArray("array")));
    await synced(editor);
    assert.deepEqual(comparable(await storedJson(key)), contents(doc));
    await command("VERSION", "SAVE", key, saved.push(contents(doc)) - 1);
    const version = below(saved.length);
    await command("VERSION", "REVERT", key, version);
    await eventually(() => contents(doc), saved[version]);
  }
  const expected = contents((await synced(editor)).doc);
  await command("REBUILD", key);
  assert.deepEqual(contents((await open("hocuspocus", near, key)).doc), expected);
}

const SCENARIOS = { readOnly, sharedSocket, tiptap, deleted, imported, whiteboard, large, randomReverts };
// A scenario with a second parameter runs with each provider.
const runs = scenarios.flatMap((name) => KINDS.slice(0, SCENARIOS[name].length).map((kind) => SCENARIOS[name](`${name}:${kind}${tag}`, kind)));
Promise.all(runs).then(() => process.exit(0));
