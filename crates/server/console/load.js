// Keeps an hour of each node's load, and plots it for the cluster or for one node.

/** @import { LagHistory, Load, Member, Status } from "./status.js" */
/** @import { Event } from "./events.js" */
/** @import { Frame, Line, Measure } from "./plots.js" */
import { byId } from "./dom.js";
import { bytes, displayName, hitRate, largest, micros, percent, rate, total } from "./format.js";
import { HISTORY_SECONDS } from "./history.js";
import { Plot } from "./plots.js";

const STEP_MS = 5000;
/** More nodes than this get one line together. */
const LINES_MAX = 6;

/** @typedef {{ label: string, steps: (Load | undefined)[] }} Recorded One node's load at the times of a plot. */
/** @typedef {(nodes: Recorded[]) => Line[]} Lines */

/**
 * One line from the loads of all nodes.
 * @param {string} label
 * @param {Recorded[]} nodes
 * @param {(loads: Load[]) => number | null} combine
 * @returns {Line}
 */
function combined(label, nodes, combine) {
  return { label, values: (nodes[0]?.steps ?? []).map((_, at) => combine(nodes.flatMap(({ steps }) => steps[at] ?? []))) };
}

/**
 * A line for each node, or one for all of them if there are many.
 * @param {keyof Load} field
 * @param {"total" | "highest"} kind
 * @returns {Lines}
 */
function perNode(field, kind) {
  return (nodes) => {
    if (nodes.length <= LINES_MAX) return nodes.map(({ label, steps }) => ({ label, values: steps.map((load) => load?.[field] ?? null) }));
    return [combined(kind, nodes, (loads) => (kind === "total" ? total : largest)(loads.map((load) => load[field])))];
  };
}

/**
 * @param {"memory" | "disk"} resource
 * @returns {Lines}
 */
function againstLimit(resource) {
  /** @param {Load[]} loads */
  const limits = (loads) => loads.flatMap((load) => load[`${resource}-limit`] ?? []);
  return (nodes) => {
    const lowest = combined("limit", nodes, (loads) => (limits(loads).length ? Math.min(...limits(loads)) : null));
    const label = new Set(nodes.flatMap(({ steps }) => steps.findLast(Boolean) ?? []).map((load) => load[`${resource}-limit`])).size > 1 ? "lowest limit" : "limit";
    const limit = lowest.values.some((value) => value != null) ? [{ ...lowest, label, isLimit: true }] : [];
    return [...perNode(resource, "highest")(nodes), ...limit];
  };
}

/** @type {Lines} */
function percentiles(nodes) {
  const fields = /** @type {const} */ ([["p50", "p50-us"], ["p99", "p99-us"], ["p99.9", "p999-us"]]);
  return fields.map(([label, field]) => combined(label, nodes, (loads) => largest(loads.map((load) => load[field]))));
}

/** @type {Lines} */
function failures(nodes) {
  const fields = /** @type {const} */ ([["evicted keys", "evictions-per-s"], ["error replies", "errors-per-s"]]);
  return fields.map(([label, field]) => combined(label, nodes, (loads) => total(loads.map((load) => load[field]))));
}

/** @type {[string, Measure, Lines][]} */
const PLOTS = [
  ["commands", { title: "Commands / s", minTop: 10, format: rate }, perNode("commands-per-s", "total")],
  ["latency", { title: "Execution time", minTop: 10, format: micros }, percentiles],
  ["memory", { title: "Memory", minTop: 1 << 20, format: bytes, isBinary: true }, againstLimit("memory")],
  ["hits", { title: "Hit rate", minTop: 1, maxTop: 1, format: percent }, (nodes) => [combined("reads that found their key", nodes, hitRate)]],
  ["errors", { title: "Evictions and errors / s", minTop: 1, format: rate }, failures],
  ["disk", { title: "Disk", minTop: 1 << 20, format: bytes, isBinary: true }, againstLimit("disk")],
];

export class LoadPlots {
  /** @type {Map<string, Map<number, Load>>} By a node's name and a step's start. */
  #loads = new Map();
  #plots = PLOTS.map(([id, measure, lines]) => ({ plot: new Plot(byId(`plot-${id}`), measure), lines }));

  /**
   * @param {string} name
   * @param {Load} load
   */
  #put(name, load) {
    this.#loads.set(name, (this.#loads.get(name) ?? new Map()).set(load["at-ms"], load));
  }

  /** @param {Status} status */
  add(status) {
    for (const { name, load } of status.nodes) {
      if (load) this.#put(name, load);
    }
    for (const [name, steps] of this.#loads) {
      for (const ms of steps.keys()) {
        if (ms < status["at-ms"] - HISTORY_SECONDS * 1000) steps.delete(ms);
      }
      if (steps.size === 0) this.#loads.delete(name);
    }
  }

  /** @param {LagHistory} history */
  addHistory(history) {
    for (const { name, ...columns } of history.load) {
      columns.memory.forEach((memory, at) => {
        const values = Object.entries(columns).map(([field, column]) => [field, column[at]]);
        if (memory != null) this.#put(name, { ...Object.fromEntries(values), "at-ms": history["from-ms"] + at * history["step-ms"] });
      });
    }
  }

  /**
   * The moments at which nodes began to refuse writes.
   * @param {Status} status
   * @returns {Event[]}
   */
  refusals(status) {
    return [...this.#loads].flatMap(([name, steps]) =>
      [...steps.values()]
        .filter((load) => load["refuses-writes"] && !steps.get(load["at-ms"] - STEP_MS)?.["refuses-writes"])
        .map((load) => ({ seconds: (load["at-ms"] + STEP_MS) / 1000, text: `${displayName(name, status)} began to refuse writes` })),
    );
  }

  /**
   * @param {Status} status
   * @param {Frame} frame
   * @param {Member} [only] Without it, the plots have all data nodes, including former ones.
   */
  draw(status, frame, only) {
    const current = status.nodes.filter((node) => node.role !== "witness").map((node) => node.name);
    const former = [...this.#loads.keys()].filter((name) => status.nodes.every((node) => node.name !== name));
    const newest = largest(status.nodes.map((node) => node.load?.["at-ms"])) ?? 0;
    const last = Math.min(newest, Math.floor(status["at-ms"] / STEP_MS) * STEP_MS);
    /** @type {number[]} */
    const steps = [];
    for (let ms = Math.floor((frame.from * 1000) / STEP_MS) * STEP_MS; ms <= last; ms += STEP_MS) steps.push(ms);
    const nodes = (only ? [only.name] : [...current, ...former]).map((name) => ({
      label: displayName(name, status),
      steps: steps.map((ms) => this.#loads.get(name)?.get(ms)),
    }));
    // A step is drawn at its end, when its gauges were read.
    const times = steps.map((ms) => (ms + STEP_MS) / 1000);
    for (const { plot, lines } of this.#plots) plot.draw(times, lines(nodes), frame);
  }

  /** The start of the oldest step, in seconds. */
  oldest() {
    return Math.min(...[...this.#loads.values()].map((steps) => Math.min(...steps.keys()))) / 1000;
  }

  clear() {
    this.#loads.clear();
    for (const { plot } of this.#plots) plot.clear();
  }
}
