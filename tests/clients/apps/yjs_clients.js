// Unmodified Yjs providers, driven by test_editors.py: node yjs_clients.js SCENARIO ARGUMENTS_AS_JSON
// Prints the scenario's result as JSON.
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { isDeepStrictEqual } = require("node:util");
const { HocuspocusProvider } = require("@hocuspocus/provider");
const { WebsocketProvider } = require("y-websocket");
const Y = require("yjs");

globalThis.WebSocket = require("ws");

const DEADLINE_MS = 60_000;

const PROVIDERS = {
  "y-websocket": (url, key, doc, token) =>
    // Without disableBc, providers in one process would exchange updates directly.
    new WebsocketProvider(url, key, doc, { params: token ? { token } : {}, disableBc: true }),
  hocuspocus: (url, name, document, token) => new HocuspocusProvider({ url, name, document, token }),
};

async function until(condition, what) {
  const deadline = Date.now() + DEADLINE_MS;
  while (!condition()) {
    assert(Date.now() < deadline, `timed out waiting for ${what}`);
    await sleep(20);
  }
}

async function open(key, { kind, url, token, name }) {
  const doc = new Y.Doc();
  const provider = PROVIDERS[kind](url, key, doc, token);
  provider.awareness.setLocalStateField("name", name);
  await until(() => provider.synced, `the first sync of ${kind} with ${url}`);
  return { doc, provider, name, text: doc.getText("text") };
}

async function untilPresent(clients, expected) {
  const names = expected.map(({ name }) => name).sort();
  for (const { provider, name } of clients) {
    const seen = () => [...provider.awareness.getStates().values()].flatMap((state) => state.name ?? []).sort();
    await until(() => isDeepStrictEqual(seen(), names), `${name} to see exactly ${names}`);
  }
}

/** Every writer appends numbered words, all at once. Then the writers leave one by one. */
async function collaborate({ key, writers, readers, words }) {
  const writing = await Promise.all(writers.map((client) => open(key, client)));
  const reading = await Promise.all(readers.map((client) => open(key, client)));
  const clients = [...writing, ...reading];
  await untilPresent(writing, clients);
  let length = 0;
  for (let at = 0; at < words; at++) {
    for (const { text, name } of writing) {
      const word = `${name}:${at} `;
      text.insert(text.length, word);
      length += word.length;
    }
    await sleep(5);
  }
  await until(() => clients.every(({ text }) => text.length === length), "every client to have every word");
  for (const { provider, name } of clients.filter(({ provider }) => provider instanceof HocuspocusProvider)) {
    await until(() => provider.unsyncedChanges === 0, `the acknowledgement of all changes of ${name}`);
  }
  const texts = clients.map(({ text }) => text.toString());
  await untilPresent(clients, clients);
  while (writing.length > 0) {
    writing.pop().provider.destroy();
    await untilPresent([...writing, ...reading], [...writing, ...reading]);
  }
  return texts;
}

/** All roots of the rich document, with their formatting. */
function contents(doc) {
  const shown = (_, value) => (value instanceof Uint8Array ? { bytes: [...value] } : value);
  const roots = {
    delta: doc.getText("text").toDelta(),
    xml: doc.getXmlFragment("prosemirror").toString(),
    map: doc.getMap("settings").toJSON(),
    array: doc.getArray("shapes").toJSON(),
  };
  return JSON.parse(JSON.stringify(roots, shown));
}

function writeRichText(doc) {
  const text = doc.getText("text");
  text.insert(0, "Title\nplain bold gone 😀 link");
  text.format(5, 1, { header: 1 });
  text.format(6, 15, { bold: true });
  text.format(6, 6, { bold: null });
  text.format(25, 4, { link: "/manual", style: { color: "#1f62d0" } });
  text.delete(17, 5);
  text.insertEmbed(6, { image: "diagram.png" }, { width: 120 });

  const [heading, paragraph, removed] = ["heading", "paragraph", "rule"].map((tag) => new Y.XmlElement(tag));
  const fragment = doc.getXmlFragment("prosemirror");
  fragment.insert(0, [heading, removed, paragraph]);
  heading.setAttribute("level", 2);
  heading.insert(0, [new Y.XmlText("Überschrift")]);
  paragraph.insert(0, [new Y.XmlText("some emphasis")]);
  paragraph.get(0).format(5, 8, { em: {} });
  fragment.delete(1);

  const settings = doc.getMap("settings");
  settings.set("zoom", 1);
  settings.set("zoom", 1.25);
  settings.set("values", { none: null, yes: true, negative: -7, large: 2 ** 53 - 1, list: [0.1, "two"] });
  settings.set("thumbnail", new Uint8Array([0, 127, 255]));
  settings.set("caption", new Y.Text("nested"));
  settings.set("removed", new Y.Array());
  settings.delete("removed");

  const shapes = doc.getArray("shapes");
  shapes.push([1, "removed", new Y.Map([["kind", "circle"]]), [2, 3]]);
  shapes.delete(1);
}

/** Returns the rich document as its writer has it, once a reader has the same. */
async function writeRich({ key, writer, reader }) {
  const [source, copy] = await Promise.all([open(key, writer), open(key, reader)]);
  writeRichText(source.doc);
  const expected = new Y.Doc();
  writeRichText(expected);
  await until(() => isDeepStrictEqual(contents(copy.doc), contents(expected)), "the reader to have the document");
  assert.deepEqual(contents(source.doc), contents(expected));
  return contents(source.doc);
}

/** Returns the rich document as each new reader receives it in its first sync. */
function readRich({ key, readers }) {
  return Promise.all(readers.map(async (reader) => contents((await open(key, reader)).doc)));
}

const [scenario, input] = process.argv.slice(2);
({ collaborate, writeRich, readRich })[scenario](JSON.parse(input)).then((result) => {
  process.stdout.write(JSON.stringify(result), () => process.exit(0));
});
