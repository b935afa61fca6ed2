// Starts two local Trefoil regions and serves an editor page for each.
import { execFileSync, spawn } from "node:child_process";
import { existsSync } from "node:fs";
import { createInterface } from "node:readline";
import { parseArgs } from "node:util";

const USAGE = `Usage: node examples/editor/start.js [OPTIONS]

  --binary PATH          Trefoil's executable [default: this checkout's build, or trefoil on PATH]
  --port PORT            Port of the editor pages [default: 8080]
  --base-port PORT       Redis port of the first node [default: 6379]
  --websocket PORT       WebSocket port of the first node [default: 1234]
  --nodes N              Number of nodes, assigned to the two regions in turn [default: 2]
  --round-trip MS        Simulated round-trip time between the regions [default: 80]
  --data-dir DIR         Where the nodes keep their data [default: trefoil-editor]
  --region NAME=URL,...  Use these running nodes instead of starting a cluster. Repeat for each region`;

const REGIONS = ["us", "eu"];
const HERE = import.meta.dirname;

function readOptions() {
  return parseArgs({
    options: {
      binary: { type: "string" },
      port: { type: "string", default: "8080" },
      "base-port": { type: "string", default: "6379" },
      websocket: { type: "string", default: "1234" },
      nodes: { type: "string", default: "2" },
      "round-trip": { type: "string", default: "80" },
      "data-dir": { type: "string", default: "trefoil-editor" },
      region: { type: "string", multiple: true },
      help: { type: "boolean", short: "h" },
    },
  }).values;
}

/** @typedef {ReturnType<typeof readOptions>} Options */

/**
 * The WebSocket URLs of each region's nodes.
 * @param {Options} options
 * @returns {Map<string, string[]>}
 */
function regionsOf(options) {
  if (options.region) return new Map(options.region.map(parseRegion));
  const port = Number(options.websocket);
  const urls = Array.from({ length: Number(options.nodes) }, (_, node) => `ws://127.0.0.1:${port + node}`);
  return new Map(REGIONS.map((name, at) => [name, urls.filter((_, node) => node % REGIONS.length === at)]));
}

/**
 * @param {string} option
 * @returns {[string, string[]]}
 */
function parseRegion(option) {
  const [, name, urls] = /^([\w-]+)=(wss?:\/\/.+)$/.exec(option) ?? [];
  if (!name) throw new Error(`invalid --region "${option}": expected NAME=ws://HOST:PORT,...`);
  return [name, urls.split(",")];
}

/**
 * Runs `trefoil cluster` and resolves when it is up. This process exits when the cluster does.
 * @param {Options} options
 * @returns {Promise<void>}
 */
function startCluster(options) {
  const builds = ["release", "debug"].map((profile) => `${HERE}/../../target/${profile}/trefoil`);
  const binary = options.binary ?? builds.find(existsSync) ?? "trefoil";
  const forwarded = /** @type {const} */ (["base-port", "websocket", "nodes", "round-trip", "data-dir"]);
  const flags = forwarded.map((name) => `--${name}=${options[name]}`);
  // The cluster gets its own process group, so that Ctrl-C reaches it once. A second signal kills the nodes.
  const cluster = spawn(binary, ["cluster", `--regions=${REGIONS}`, ...flags], {
    detached: true,
    stdio: ["ignore", "pipe", "inherit"],
  });
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => cluster.kill());
  process.on("exit", () => cluster.kill());
  return new Promise((resolve, reject) => {
    cluster.on("error", (error) => {
      reject(new Error(`cannot run Trefoil (${error.message}): run \`cargo build --release\`, or pass --binary`));
    });
    cluster.on("spawn", () => cluster.on("close", (code) => process.exit(code ?? 1)));
    createInterface(cluster.stdout).on("line", (line) => {
      console.log(line);
      // The rest of the cluster's summary arrives in the same write, and is printed first.
      if (line.startsWith("The cluster is up")) setImmediate(resolve);
    });
  });
}

async function main() {
  const options = readOptions();
  if (options.help) return console.log(USAGE);
  const regions = regionsOf(options);
  if (!existsSync(`${HERE}/node_modules`)) {
    execFileSync("npm", ["ci", "--ignore-scripts", "--no-audit", "--no-fund"], { cwd: HERE, stdio: "inherit" });
  }
  const { servePages } = await import("./pages.js");
  await servePages(regions, Number(options.port));
  if (!options.region) await startCluster(options);
  const links = [...regions.keys()].map((name) => `  http://127.0.0.1:${options.port}/${name}/`);
  console.log(`\nOpen the editors side by side:\n\n${links.join("\n")}\n`);
}

main().catch((error) => {
  const hint = error.code === "EADDRINUSE" ? ". Choose another port with --port." : "";
  console.error(`error: ${error.message}${hint}`);
  process.exit(1);
});
