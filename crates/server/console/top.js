// The page for what uses the cluster's memory and time: prefixes, the largest keys, and the busiest keys and clients.

/** @import { Estimate, Excerpt, Rates, Top } from "./data.js" */
/** @import { Child } from "./dom.js" */
import { button, empty, heading, html, link, literal, table, withAttributes } from "./dom.js";
import { bytes, count, date, micros, plural } from "./format.js";

const RATES = [">Time", ">Commands", ">Traffic"];
/** Deeper prefixes are not indented further. */
const DEPTH_MAX = 4;

/**
 * @param {Estimate} estimate
 * @param {(value: number) => string} format
 */
function estimated({ value, error }, format) {
  return [format(value), error > 0 && html("span.muted.error", ` ±\u00a0${format(error)}`)];
}

/**
 * @param {number} part
 * @param {number} whole
 */
function share(part, whole) {
  const fraction = Math.min(part / whole, 1);
  return html("span.share", withAttributes(html("progress"), { value: fraction, "aria-hidden": "true" }), html("span", `${(100 * fraction).toFixed(1)}\u00a0%`));
}

/** @param {number | null} db */
function database(db) {
  return Boolean(db) && html("span.muted", ` in database\u00a0${db}`);
}

/** @param {{ name: Excerpt, db: number }} key */
function keyLink({ name, db }) {
  const text = name.text ? literal(name.text) : html("span.muted", "empty");
  // The key browser can open a long name, and finds it by its start.
  const target = name.cut ? link("keys", { prefix: name.text, db: String(db) }, text, "…") : link("key", { name: name.text, db: String(db) }, text);
  return [target, database(db)];
}

/** @param {Rates} row */
function rates(row) {
  return [estimated(row["ns-per-s"], (ns) => micros(ns / 1000)), estimated(row["commands-per-s"], count), estimated(row["bytes-per-s"], bytes)];
}

/** @param {Top["memory"]} memory */
function prefixes(memory) {
  return memory.prefixes.map((row) => {
    const name = row.prefix == null ? html("span.muted", "Other keys") : link("top", { prefix: row.prefix }, literal(row.prefix));
    return [html(`div.depth-${Math.min(row.depth, DEPTH_MAX)}`, name, database(row.db)), estimated(row.bytes, bytes), share(row.bytes.value, memory.bytes), estimated(row.keys, count)];
  });
}

/**
 * @param {string} kind The card's class.
 * @param {Element} title
 * @param {string | null} error
 * @param {string} none The text for an empty table.
 * @param {string[]} columns
 * @param {(Child | Child[])[][]} rows
 */
function card(kind, title, error, none, columns, rows) {
  return html(`section.card.${kind}`, title, error || rows.length === 0 ? empty(error ? `Not shown: ${error}` : none) : table(columns, rows));
}

/** @param {Top} top */
export function topView({ prefix, memory, activity }) {
  const warnings = [...memory.warnings, ...activity.warnings];
  const noKeys = `There is no key${prefix && " with this prefix"} that this user may read.`;
  const measured = memory.error ? "" : `Each key counts once. Measured on ${memory.sources.join(", ")}. `;
  return [
    html(
      "div.health.plain",
      html("h1", memory.error ? "Busiest keys and clients" : `${bytes(memory.bytes)} in ${plural(memory.keys, "key")}`),
      prefix && html("p.spaced", html("span", "Only keys that start with ", literal(prefix)), link("keys", { prefix }, "Browse them"), link("top", {}, "Show all keys")),
      html("p.spaced.muted", html("span", `${measured}As of ${date(Date.now())}.`), button("refresh", "Refresh")),
    ),
    warnings.length > 0 && html("div.alert.warn", warnings.map((text) => html("p", text))),
    html(
      "div.columns",
      card("prefixes", heading("Memory by prefix", "A figure with ± comes from a sample, with 95 % confidence"), memory.error, noKeys, ["Prefix", ">Memory", ">Share", ">Keys"], prefixes(memory)),
      card("largest", heading("Largest keys"), memory.error, noKeys, ["Key", ">Memory", ">Share", "Type"],
        memory.largest.map((key) => [keyLink(key), bytes(key.bytes), share(key.bytes, memory.bytes), key.type])),
    ),
    html(
      "div.columns",
      card("busy-keys", heading("Busiest keys", "In one second, on all nodes"), activity["keys-error"], "No command has named a key.", ["Key", ...RATES],
        activity.keys.map((key) => [keyLink(key), ...rates(key)])),
      card("busy-clients", heading("Busiest clients", prefix ? "In one second, on these keys" : "In one second, on all nodes"), activity["clients-error"], "No command has run.", ["Client", ...RATES],
        activity.clients.map((client) => [[literal(client.name || client.address), html("small", literal(`${client.name && `${client.address}, `}user ${client.user}`))], ...rates(client)])),
    ),
  ];
}
