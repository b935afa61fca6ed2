// Replays an editing trace against Trefoil and Hocuspocus, and compares their CPU time, delay and memory.
const assert = require("node:assert/strict");
const { execFileSync, spawn } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const net = require("node:net");
const os = require("node:os");
const path = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");
const { parseArgs } = require("node:util");
const { gunzipSync } = require("node:zlib");
const { HocuspocusProvider } = require("@hocuspocus/provider");
const WebSocket = require("ws");
const Y = require("yjs");

const USAGE = `Usage: NODE_PATH=target/peers/node/node_modules node tests/measure/measure_documents.js TRACE [OPTIONS]

TRACE is a sequential trace from https://github.com/josephg/editing-traces, as .json or .json.gz.
An edit is one transaction of the trace. Each measurement starts a new server on the first core.
The clients are @hocuspocus/provider for both servers, and run on the last core.
Trefoil logs every edit with its default settings. Hocuspocus stores nothing.

  --binary PATH       Trefoil's executable [default: target/dist/trefoil]
  --edits N           CPU: replay only the first N edits [default: all]
  --in-flight N       CPU: edits that the writer may have unacknowledged [default: 1]
  --observers N       Delay: clients that watch the writer [default: 100]
  --timed-edits N     Delay: edits to send. The first fifth are a warm-up [default: 750]
  --rate N            Delay: edits per second [default: 50]
  --documents N       Memory: open documents, each with one connection [default: 1000]
  --document-edits N  Memory: edits of the trace that each document holds [default: 2000]`;

const COUNTS = {
  edits: Infinity,
  "in-flight": 1,
  observers: 100,
  "timed-edits": 750,
  rate: 50,
  documents: 1000,
  "document-edits": 2000,
};
const DEADLINE_MS = 120_000;

function readOptions() {
  const options = { binary: { type: "string" }, help: { type: "boolean", short: "h" } };
  for (const name of Object.keys(COUNTS)) options[name] = { type: "string" };
  const { values, positionals } = parseArgs({ options, allowPositionals: true });
  if (values.help || positionals.length !== 1) {
    console.log(USAGE);
    process.exit(values.help ? 0 : 2);
  }
  for (const [name, fallback] of Object.entries(COUNTS)) {
    values[name] = Number(values[name] ?? fallback);
    assert(values[name] >= 1, `--${name} must be a positive number`);
  }
  return { binary: "target/dist/trefoil", trace: positionals[0], ...values };
}

/** Reads a trace, and converts its offsets from code points to the UTF-16 units that Yjs counts. */
function readTrace(file) {
  const bytes = fs.readFileSync(file);
  const { startContent, endContent, txns } = JSON.parse(file.endsWith(".gz") ? gunzipSync(bytes) : bytes);
  const edits = txns.map(({ patches }) => patches);
  if (startContent) edits.unshift([[0, 0, startContent]]);
  if (edits.flat().some(([, , inserted]) => /[\u{10000}-\u{10ffff}]/u.test(inserted))) {
    let points = [];
    for (const patch of edits.flat()) {
      const [before, deleted] = [points.slice(0, patch[0]), points.slice(patch[0], patch[0] + patch[1])];
      points = before.concat([...patch[2]], points.slice(patch[0] + patch[1]));
      [patch[0], patch[1]] = [before.join("").length, deleted.join("").length];
    }
  }
  return { edits, endContent };
}

/** The first `count` edits, and the text that they produce. */
function prefix({ edits, endContent }, count) {
  if (count >= edits.length) return { edits, endContent };
  const splice = (text, [at, deleted, inserted]) => text.slice(0, at) + inserted + text.slice(at + deleted);
  return { edits: edits.slice(0, count), endContent: edits.slice(0, count).flat().reduce(splice, "") };
}

function applyEdit(doc, patches) {
  const text = doc.getText("text");
  doc.transact(() => {
    for (const [at, deleted, inserted] of patches) {
      text.delete(at, deleted);
      text.insert(at, inserted);
    }
  });
}

async function until(condition, what) {
  const deadline = Date.now() + DEADLINE_MS;
  while (!(await condition())) {
    assert(Date.now() < deadline, `timed out waiting for ${what}`);
    await sleep(10);
  }
}

async function freePort() {
  const probe = net.createServer().listen(0, "127.0.0.1");
  await once(probe, "listening");
  const { port } = probe.address();
  await once(probe.close(), "close");
  return port;
}

/** A socket that can record messages with their arrival times, and hand them to its provider later. */
class RecordingSocket extends WebSocket {
  recorded = null;

  emit(event, ...rest) {
    if (event !== "message" || !this.recorded) return super.emit(event, ...rest);
    this.recorded.push([performance.now(), rest]);
    return true;
  }

  playBack(afterEach) {
    for (const [arrival, message] of this.recorded.splice(0)) {
      super.emit("message", ...message);
      afterEach(arrival);
    }
  }
}

class Server {
  clients = [];

  async start(name, binary, core) {
    this.folder = fs.mkdtempSync(path.join(os.tmpdir(), "measure-documents-"));
    this.port = await freePort();
    const trefoil = [binary, "server", "--port", await freePort(), "--data-dir", this.folder, "--http", "off"];
    trefoil.push("--websocket", `127.0.0.1:${this.port}`, "--websocket-rate-limit", 0);
    const hocuspocus = [process.execPath, path.join(__dirname, "../clients/apps/hocuspocus_server.js"), this.port];
    const log = path.join(this.folder, "server.log");
    const output = fs.openSync(log, "w");
    const command = name === "Trefoil" ? trefoil : hocuspocus;
    this.process = spawn("taskset", ["-c", core, ...command], { stdio: ["ignore", output, output] });
    this.exited = once(this.process, "exit");
    await until(() => {
      assert(this.process.exitCode === null, `${name} did not start:\n${fs.readFileSync(log)}`);
      const probe = net.connect(this.port, "127.0.0.1");
      return once(probe, "connect").then(() => probe.destroy(), () => false);
    }, `${name} to listen`);
  }

  async open(name) {
    const url = `ws://127.0.0.1:${this.port}`;
    const options = { url, name, document: new Y.Doc(), awareness: null, WebSocketPolyfill: RecordingSocket };
    // Idle clients would otherwise reconnect after 30 s, because they send no presence.
    const client = new HocuspocusProvider({ ...options, messageReconnectTimeout: 10 * DEADLINE_MS });
    this.clients.push(client);
    await until(() => client.synced && !client.hasUnsyncedChanges, `the first sync of ${name}`);
    return client;
  }

  /** User and system time, including threads that have exited. Linux reports them in hundredths of a second. */
  cpuMicroseconds() {
    const fields = fs.readFileSync(`/proc/${this.process.pid}/stat`, "utf8").split(") ").at(-1).split(" ");
    return (Number(fields[11]) + Number(fields[12])) * 10_000;
  }

  residentMegabytes() {
    return (/VmRSS:\s+(\d+)/.exec(fs.readFileSync(`/proc/${this.process.pid}/status`, "utf8"))[1] * 1024) / 1e6;
  }

  async stop() {
    this.clients.forEach((client) => client.destroy());
    this.process?.kill("SIGKILL");
    await this.exited;
    fs.rmSync(this.folder, { recursive: true });
  }
}

function textOf(client) {
  return client.document.getText("text").toString();
}

async function acknowledged(writer, outstanding = 0) {
  while (writer.unsyncedChanges > outstanding) {
    await new Promise((resolve, reject) => {
      const timer = setTimeout(() => reject(new Error("timed out waiting for an acknowledgement")), DEADLINE_MS);
      writer.on("unsyncedChanges", function changed() {
        writer.off("unsyncedChanges", changed);
        clearTimeout(timer);
        resolve();
      });
    });
  }
}

/** One writer replays the trace to one observer. */
async function measureCpu(server, trace, options) {
  const { edits, endContent } = prefix(trace, options.edits);
  const [writer, observer] = [await server.open("cpu"), await server.open("cpu")];
  const before = server.cpuMicroseconds();
  for (const edit of edits) {
    applyEdit(writer.document, edit);
    await acknowledged(writer, options["in-flight"] - 1);
  }
  await acknowledged(writer);
  await until(() => textOf(observer) === endContent, "the observer to have the final text");
  const cpu = (server.cpuMicroseconds() - before) / edits.length;
  assert(textOf(await server.open("cpu")) === endContent, "a new client received the wrong final text");
  return [[`Server CPU per edit (${edits.length} edits), µs`, cpu, 1 / 3]];
}

/**
 * The time from an insertion to its arrival at each observer's socket. The observers share one thread, so they
 * apply their messages after the run. Otherwise, the delay would mostly be their own queueing.
 */
async function measureDelay(server, trace, options) {
  const { edits, endContent } = prefix(trace, options["timed-edits"]);
  const writer = await server.open("delay");
  const observers = await Promise.all(Array.from({ length: options.observers }, () => server.open("delay")));
  const socketOf = (observer) => observer.configuration.websocketProvider.webSocket;
  const clockOf = (client) => Y.getState(client.document.store, writer.document.clientID);
  observers.forEach((observer) => (socketOf(observer).recorded = []));
  const [insertions, start] = [[], performance.now()];
  for (const [at, edit] of edits.entries()) {
    await sleep(Math.max(0, start + (at * 1000) / options.rate - performance.now()));
    const [before, sent] = [clockOf(writer), performance.now()];
    applyEdit(writer.document, edit);
    if (at >= edits.length / 5 && clockOf(writer) > before) insertions.push({ sent, clock: clockOf(writer) });
  }
  await acknowledged(writer);
  await sleep(1000);
  const delays = [];
  for (const observer of observers) {
    let next = 0;
    await until(() => {
      socketOf(observer).playBack((arrival) => {
        while (insertions[next]?.clock <= clockOf(observer)) delays.push(arrival - insertions[next++].sent);
      });
      return next === insertions.length && textOf(observer) === endContent;
    }, "an observer to have the final text");
  }
  delays.sort((a, b) => a - b);
  const percentile = (share) => delays[Math.floor(share * (delays.length - 1))];
  return [
    [`Median delay to ${observers.length} observers, ms`, percentile(0.5)],
    [`p99 delay to ${observers.length} observers, ms`, percentile(0.99), 1 / 2],
  ];
}

/** Each document receives the start of the trace as one update, and its last edit as another. */
async function measureMemory(server, trace, options) {
  const { edits, endContent } = prefix(trace, options["document-edits"]);
  const template = new Y.Doc();
  edits.slice(0, -1).forEach((edit) => applyEdit(template, edit));
  const state = Y.encodeStateAsUpdate(template);
  await server.open("warm-up");
  const before = server.residentMegabytes();
  const names = Array.from({ length: options.documents }, (_, at) => `memory-${at}`);
  const writers = [];
  for (let at = 0; at < names.length; at += 20) {
    const batch = await Promise.all(names.slice(at, at + 20).map((name) => server.open(name)));
    batch.forEach((writer) => Y.applyUpdate(writer.document, state));
    await Promise.all(batch.map((writer) => acknowledged(writer)));
    writers.push(...batch);
  }
  // Editing every document now keeps a server from counting the early ones as idle.
  for (const writer of writers) {
    applyEdit(writer.document, edits.at(-1));
    await acknowledged(writer);
  }
  await sleep(1000);
  const after = server.residentMegabytes();
  for (const name of [names[0], names.at(-1)]) {
    assert(textOf(await server.open(name)) === endContent, `a new client received the wrong text of ${name}`);
  }
  return [
    [`Resident memory with ${names.length} open documents of ${edits.length} edits, MB`, after, 1 / 2],
    ["Growth of resident memory per open document, kB", ((after - before) * 1000) / names.length],
  ];
}

async function main() {
  const options = readOptions();
  const trace = readTrace(options.trace);
  const cores = /Cpus_allowed_list:\s+(\S+)/.exec(fs.readFileSync("/proc/self/status", "utf8"))[1].split(/[,-]/);
  execFileSync("taskset", ["--all-tasks", "--cpu-list", "--pid", cores.at(-1), process.pid]);
  console.log("| Measurement | Trefoil | Hocuspocus | Ratio | Target |\n|---|---|---|---|---|");
  for (const measure of [measureCpu, measureDelay, measureMemory]) {
    const results = [];
    for (const name of ["Trefoil", "Hocuspocus"]) {
      const server = new Server();
      try {
        await server.start(name, options.binary, cores[0]);
        results.push(await measure(server, trace, options));
      } finally {
        await server.stop();
      }
    }
    results[0].forEach(([label, ours, target], row) => {
      const theirs = results[1][row][1];
      const verdict = target ? `${target.toFixed(2)} (${ours / theirs <= target ? "met" : "missed"})` : "";
      console.log(`| ${label} | ${ours.toFixed(1)} | ${theirs.toFixed(1)} | ${(ours / theirs).toFixed(2)} | ${verdict} |`);
    });
  }
  console.log(`\nThe final text was correct on both servers. Hocuspocus and the clients ran on Node.js ${process.version}.`);
  process.exit(0);
}

main();
