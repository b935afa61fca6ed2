// Turns the status model's numbers and states into words and colors.

/** @import { Link, Load, Member, Status } from "./status.js" */
/** @import { Tone } from "./dom.js" */
/** @typedef {number | null | undefined} Amount */

export const UNKNOWN = "–";

/** The status calls only followers lagging. A region or leaderless node that is this far behind is too. */
export const LAGGING_MS = 5000;

const INTEGER = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const DATE = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });
const INSTANT = new Intl.DateTimeFormat(undefined, { month: "short", day: "numeric", hour: "numeric", minute: "2-digit", second: "2-digit", fractionalSecondDigits: 3 });
const CLOCK = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const SHORT = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });

/** @param {Amount} value */
export function count(value) {
  return value == null ? UNKNOWN : INTEGER.format(value);
}

/**
 * @param {number} value
 * @param {string} noun
 */
export function plural(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/** @param {Amount} ms */
export function duration(ms) {
  if (ms == null) return UNKNOWN;
  if (ms < 1000) return `${Math.round(ms)} ms`;
  if (ms < 10_000) return `${Number((ms / 1000).toFixed(1))} s`;
  const seconds = Math.floor(ms / 1000);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 2 * 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 2 * 86_400) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86_400)} days`;
}

/** @param {Amount} value */
export function bytes(value) {
  if (value == null) return UNKNOWN;
  if (value < 1024) return `${value} B`;
  const units = ["KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(value) / 10), units.length);
  return `${(value / 1024 ** power).toFixed(1)} ${units[power - 1]}`;
}

/** @param {Amount} unixMs */
export function date(unixMs) {
  return unixMs == null || Number.isNaN(new Date(unixMs).getTime()) ? UNKNOWN : DATE.format(unixMs);
}

/**
 * A date with milliseconds.
 * @param {Amount} unixMs
 */
export function instant(unixMs) {
  return unixMs == null || date(unixMs) === UNKNOWN ? UNKNOWN : INSTANT.format(unixMs);
}

/** @param {number} unixSeconds */
export function clock(unixSeconds) {
  return CLOCK.format(unixSeconds * 1000);
}

/** @param {Amount} perSecond */
export function rate(perSecond) {
  return perSecond == null ? UNKNOWN : SHORT.format(perSecond);
}

/** @param {Amount} us */
export function micros(us) {
  if (us == null) return UNKNOWN;
  if (us < 999.5) return `${SHORT.format(us)} µs`;
  return us < 999_500 ? `${SHORT.format(us / 1000)} ms` : duration(us / 1000);
}

/** @param {Amount} fraction */
export function percent(fraction) {
  return fraction == null ? UNKNOWN : `${Math.floor(fraction * 100 + 1e-9)}\u00a0%`;
}

/**
 * The sum of the known values, or null if none is known.
 * @param {Amount[]} values
 */
export function total(values) {
  const known = values.filter((value) => value != null);
  return known.length ? known.reduce((sum, value) => sum + value) : null;
}

/**
 * The fraction of reads that found their key, or null without reads.
 * @param {Load[]} loads
 */
export function hitRate(loads) {
  const hits = total(loads.map((load) => load["hits-per-s"])) ?? 0;
  const reads = hits + (total(loads.map((load) => load["misses-per-s"])) ?? 0);
  return reads ? hits / reads : null;
}

/**
 * The largest of the known values, or null if none is known.
 * @param {Amount[]} values
 */
export function largest(values) {
  const known = values.filter((value) => value != null);
  return known.length ? Math.max(...known) : null;
}

/**
 * What to call the node with this `name`, which may have left the cluster.
 * @param {string} name
 * @param {Status} status
 */
export function displayName(name, status) {
  return status.nodes.find((node) => node.name === name)?.["display-name"] ?? name;
}

/**
 * A node's state, or what is wrong with it although it serves reads.
 * @param {Member} node
 */
export function nodeState(node) {
  if (!node.healthy) return node.state;
  if (node["writes-refused"]) return "refuses writes";
  return (node["lag-ms"] ?? 0) >= LAGGING_MS ? "lagging" : node.state;
}

/**
 * @param {Member} node
 * @returns {Tone}
 */
export function nodeTone(node) {
  if (node.state === "unreachable" || node["writes-refused"]) return "bad";
  return node.healthy && nodeState(node) !== "lagging" ? "good" : "warn";
}

/**
 * @param {Link} link
 * @param {Status} status
 * @returns {Tone}
 */
export function linkTone(link, status) {
  if (!link.up) return "bad";
  // A link to a paused node stays connected for a while, but nothing is applied.
  const [from, to] = [link.from, link.to].map((name) => status.nodes.find((node) => node.name === name)?.state);
  const isStalled = from === "unreachable" || to === "unreachable" || (link.kind === "follower" && to === "lagging");
  return link.state === "streaming" && !isStalled ? "good" : "warn";
}

/**
 * @param {Tone[]} tones
 * @returns {Tone}
 */
export function worstTone(tones) {
  if (tones.includes("bad")) return "bad";
  return tones.includes("warn") ? "warn" : "good";
}
