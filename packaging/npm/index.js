// Local Trefoil clusters for tests. This module only runs `trefoil cluster` and its subcommands.
"use strict";

const { execFile, spawn } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");

/** @import { Cluster, ClusterNode, ClusterOptions } from "./types" */
/** @typedef {Pick<ClusterNode, "name" | "url" | "host" | "port" | "region" | "shard"> & { role: string }} NodeRow */

const LOG_LINES = 40;

// Yarn's Plug'n'Play shows this package the dependencies of a project's root, but not those of the current workspace.
const RESOLVE_OPTIONS = process.versions.pnp ? { paths: [__dirname, process.cwd()] } : undefined;

/** @type {typeof import("./types").executable} */
function executable() {
  // There, starting the executable would fail with a misleading "not found".
  if (fs.existsSync("/etc/alpine-release")) {
    throw new Error("the executable needs glibc, which Alpine lacks: use another system, such as the image node:slim");
  }
  const name = `trefoil-server-${process.platform}-${process.arch}`;
  try {
    return require.resolve(`${name}/bin/trefoil`, RESOLVE_OPTIONS);
  } catch (cause) {
    const advice = `install ${name} from the same place as trefoil-server, if Trefoil supports this platform`;
    throw new Error(`the executable is missing: ${advice}`, { cause });
  }
}

/** @type {typeof import("./types").startCluster} */
async function startCluster({ test, ...options } = {}) {
  const words = ["--faults", "--base-port=auto", "--json", "--kill-on-eof", ...flags(options)];
  const program = executable();
  const directory = fs.mkdtempSync(path.join(os.tmpdir(), "trefoil-"));
  const errors = path.join(directory, "cluster.log");
  const stderr = fs.openSync(errors, "w");
  const child = spawn(program, ["cluster", `--data-dir=${directory}`, ...words], {
    stdio: ["pipe", "pipe", stderr],
    // It must survive a SIGKILL for our process group, in order to kill the nodes.
    detached: true,
  });
  fs.closeSync(stderr);
  const ended = once(child, "exit").then(([code, signal]) => `trefoil cluster ended with ${signal ?? code}`, String);
  const stop = async () => {
    child.ref();
    child.stdin?.destroy();
    await ended;
    fs.rmSync(directory, { recursive: true, force: true });
  };

  let ready = "";
  for await (const text of child.stdout?.setEncoding("utf8") ?? []) {
    ready += text;
    if (ready.endsWith("\n")) break;
  }
  if (!ready) {
    const reason = tail(errors) || (await ended);
    await stop();
    throw new Error(reason);
  }
  // A cluster that is never stopped must not keep the test runner alive.
  child.unref();
  const cluster = makeCluster(directory, JSON.parse(ready).nodes, stop);
  test?.after(async () => {
    await cluster.stop();
    if (test.passed === false) for (const line of cluster.logs().split("\n")) test.diagnostic(line);
  });
  return cluster;
}

/** @param {ClusterOptions} options */
function flags({ nodes, shards, regions, leaderless, roundTrip, readonlyFollowers, parameters = {}, ...others }) {
  const [unknown] = Object.keys(others);
  if (unknown) {
    const known = "nodes, shards, regions, leaderless, roundTrip, readonlyFollowers, parameters and test";
    throw new TypeError(`unknown option "${unknown}"; the options are ${known}`);
  }
  if (readonlyFollowers) {
    if (leaderless) throw new Error("a leaderless cluster has no followers; remove readonlyFollowers");
    if ("follower-writes" in parameters) throw new Error("readonlyFollowers sets follower-writes; remove one of them");
    parameters = { ...parameters, "follower-writes": "readonly" };
  }
  const values = { nodes, shards, regions: regions?.length ? regions : undefined, "round-trip": roundTrip };
  const words = Object.entries(values).flatMap(([name, value]) => (value === undefined ? [] : `--${name}=${value}`));
  if (leaderless) words.push("--leaderless");
  words.push("--");
  for (const [name, value] of Object.entries(parameters)) {
    words.push(`--${name}`, value === true ? "yes" : value === false ? "no" : String(value));
  }
  return words;
}

/**
 * @param {string} directory
 * @param {NodeRow[]} rows
 * @param {() => Promise<void>} stop
 * @returns {Cluster}
 */
function makeCluster(directory, rows, stop) {
  /** @param {string[]} words */
  const command = async (...words) => void (await run(directory, words));
  const nodes = rows.map(({ name, url, host, port, region, shard }) => ({
    ...{ name, url, host, port, region, shard },
    delay: (/** @type {number} */ ms) => command("delay", name, `${Math.round(ms)}ms`),
    partition: () => command("partition", name),
    pauseReplication: () => command("pause-replication", name),
    kill: () => command("kill", name),
    start: () => command("start", name),
  }));
  /** @param {string} role */
  const withRole = async (role) => {
    /** @type {NodeRow[]} */
    const current = JSON.parse(await run(directory, ["wait", "leaders", "--json"])).nodes;
    return nodes.filter((_, index) => current[index].role === role);
  };
  let finalLogs = "";
  const logs = () =>
    finalLogs ||
    nodes.map(({ name, url }) => `${name} (${url}):\n${tail(path.join(directory, name, "output.log"))}`).join("\n\n");
  return {
    nodes,
    async leader() {
      const leaders = await withRole("leader");
      if (leaders.length !== 1) throw new Error(`the cluster has ${leaders.length} leaders; use leaders() or nodes`);
      return leaders[0];
    },
    leaders: () => withRole("leader"),
    followers: () => withRole("follower"),
    partition: (...side) => command("partition", ...side.map((node) => (typeof node === "string" ? node : node.name))),
    heal: () => command("heal"),
    waitConverged: (timeoutMs = 60_000) => command("wait", "converged", `--timeout=${timeoutMs / 1000}`),
    logs,
    async stop() {
      try {
        finalLogs = logs();
      } finally {
        await stop();
      }
    },
  };
}

/**
 * Runs a subcommand of `trefoil cluster`, and returns its output.
 * @param {string} directory
 * @param {string[]} words
 * @returns {Promise<string>}
 */
function run(directory, words) {
  return new Promise((resolve, reject) => {
    execFile(executable(), ["cluster", ...words, `--data-dir=${directory}`], (error, stdout, stderr) =>
      error ? reject(new Error(stderr.trim() || error.message)) : resolve(stdout),
    );
  });
}

/** @param {string} file */
function tail(file) {
  return fs.readFileSync(file, "utf8").trimEnd().split("\n").slice(-LOG_LINES).join("\n");
}

module.exports = { executable, startCluster };
