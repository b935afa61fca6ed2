// The panels about the cluster's present state: shards, nodes, links, homes and feed slots.

/** @import { DefaultHome, Home, LagHistory, Member, Rebalance, Status } from "./status.js" */
/** @import { Child, Tone } from "./dom.js" */
import { badge, heading, html, link, literal, table, withAttributes } from "./dom.js";
import { UNKNOWN, bytes, count, date, displayName, duration, linkTone, nodeState, nodeTone, percent, plural, rate } from "./format.js";

/** @type {Map<string, Tone>} */
const SLOT_TONES = new Map([["ok", "good"], ["stalled", "bad"], ["lost", "bad"]]);

/** @type {Map<string, Tone>} */
const HOME_TONES = new Map([["active", "good"], ["changing", "warn"], ["deleted", "plain"]]);

const HOST_AND_PORT = /^([\w.-]+|\[[\da-f:.]+\]):\d+$/i;

/** @param {Status} status */
export function identity(status) {
  return [
    badge("plain", status.mode),
    html("span.muted", status.cluster && `Cluster ${status.cluster.slice(0, 8)} · `, `seen from ${status.asked}`),
  ];
}

/**
 * A link to a node's own console, if it has a well-formed HTTP address.
 * @param {Member} node
 * @returns {Child}
 */
function consoleLink(node) {
  if (!node.http || !HOST_AND_PORT.test(node.http)) return null;
  return withAttributes(html("a", literal(node["display-name"])), { href: `http://${node.http}/console/`, rel: "noreferrer" });
}

/**
 * Where to look when the node that serves this page is gone.
 * @param {Status} status
 */
export function otherConsoles(status) {
  const others = status.nodes.filter((node) => node.address !== status.asked).map(consoleLink).filter(Boolean);
  return others.length > 0 && html("p.spaced", "Open the console on another node:", others);
}

/** @param {Member} node */
function memoryUse({ memory, capacity }) {
  const { used, limit } = capacity.memory ?? {};
  return used != null && limit ? `${bytes(used)} (${percent(used / limit)})` : bytes(memory);
}

/** @param {Status} status */
export function nodes(status) {
  /** @param {Member} node */
  const place = (node) => [...new Set([status.mode === "leaderless" ? "" : node.region, node.zone])].filter(Boolean);
  const hasPlaces = status.nodes.some((node) => place(node).length > 0);
  const columns = ["Node", "Address", ...(status.sharding ? ["Shard"] : []), ...(hasPlaces ? ["Location"] : []), "Role", "State"];
  const rows = status.nodes.map((node) => [
    [
      withAttributes(html("span", link("node", { name: node.name }, literal(node["display-name"]))), { title: node.node }),
      status.mode === "leaderless" && node.name !== node["display-name"] && html("small", node.name),
    ],
    node.address || UNKNOWN,
    ...(status.sharding ? [String(node.shard ?? UNKNOWN)] : []),
    ...(hasPlaces ? [place(node).join(" / ") || UNKNOWN] : []),
    node.role === "leader" ? html("strong", node.role) : node.role,
    [html(`span.state.${nodeTone(node)}`, nodeState(node)), (node.error ?? node["writes-refused"]) && html("small", node.error ?? node["writes-refused"])],
    rate(node.load?.["commands-per-s"]),
    duration(node["lag-ms"]),
    count(node["lag-records"]),
    count(node.keys),
    memoryUse(node),
    count(node.clients),
    duration(node["uptime-s"] == null ? null : node["uptime-s"] * 1000),
    node.version || UNKNOWN,
  ]);
  return [
    heading("Nodes"),
    table([...columns, ">Commands / s", ">Lag", ">Records behind", ">Keys", ">Memory", ">Clients", ">Uptime", ">Version"], rows),
  ];
}

/**
 * @param {LagHistory} history
 * @param {Status} status
 */
export function missingHistory({ missing }, status) {
  /** @param {string[]} names */
  const listed = (names) => (names.length > 3 ? plural(names.length, "node") : names.map((name) => displayName(name, status)).join(", "));
  return missing.length > 0 && `The earlier part lacks the measurements taken by ${listed(missing)}.`;
}

/** @param {Rebalance} rebalance */
function rebalanceProgress(rebalance) {
  const [moved, left] = [rebalance["slots-moved"], rebalance["slots-left"]];
  const waiting = rebalance["waiting-for"] && `; waiting because ${rebalance["waiting-for"]}`;
  const activity = rebalance.migration ? `; moving ${rebalance.migration}` : (waiting ?? "");
  const attributes = { value: moved, max: Math.max(moved + left, 1), "aria-label": "Slots moved" };
  return html(
    "p.spaced",
    withAttributes(html("progress"), attributes),
    html("span", `Rebalancing: ${plural(moved, "slot")} moved, ${count(left)} left${activity}`),
  );
}

/** @param {Status} status */
export function shards(status) {
  const { sharding, groups, nodes } = status;
  if (!sharding) return null;
  const rows = sharding.shards.map((shard) => {
    const group = groups.find((one) => one.shard === shard.shard);
    const members = nodes.filter((node) => node.shard === shard.shard);
    return [
      [String(shard.shard), shard.draining && html("small", "draining")],
      group?.leader ? literal(displayName(group.leader, status)) : html("span.state.bad", "none"),
      shard.slots.replaceAll(",", ", ") || UNKNOWN,
      count(shard["slot-count"]),
      `${members.filter((node) => node.healthy).length} / ${members.length}`,
      count(members.find((node) => node.role === "leader")?.keys ?? null),
    ];
  });
  return [
    heading("Shards", plural(rows.length, "shard")),
    sharding.rebalance.running && rebalanceProgress(sharding.rebalance),
    table(["Shard", "Leader", "Ranges", ">Slots", ">Healthy nodes", ">Keys"], rows),
  ];
}

/** @param {Status} status */
export function links(status) {
  if (status.links.length === 0) return null;
  const downFirst = [...status.links].sort((one, other) => Number(one.up) - Number(other.up));
  const rows = downFirst.map((one) => [
    [literal(displayName(one.from, status)), " → ", literal(displayName(one.to, status))],
    [html(`span.state.${linkTone(one, status)}`, one.state), one.error && html("small", one.error)],
    duration(one["lag-ms"]),
    count(one["lag-records"]),
    bytes(one["lag-bytes"]),
  ]);
  return [
    heading("Replication links", plural(rows.length, "link")),
    table(["Link", "State", ">Lag", ">Records", ">Bytes"], rows),
  ];
}

/** @param {Home} home */
function homeGuarantee({ region, overlaps, durable, "not-durable": lacking }) {
  const unaware = overlaps.filter((overlap) => overlap["until-ms"] == null).map((overlap) => overlap.region);
  if (unaware.length) return [html("span.state.warn", "suspended"), html("small", `forced without ${unaware.join(", ")}`)];
  if (!region) return UNKNOWN;
  if (durable == null) return "unknown";
  return durable ? html("span.state.good", "holds") : html("span.state.warn", `not met by ${lacking.join(", ")}`);
}

/** @param {{ prefix: string, db: number | null }} keys */
function prefixCell({ prefix, db }) {
  return prefix ? literal(prefix) : html("span.muted", db == null ? "default" : "whole database");
}

/** @param {DefaultHome} home */
function homeWaits({ waits, advice }) {
  if (waits.length === 0) return [];
  const rows = waits.map((wait) => [
    prefixCell(wait),
    String(wait.db),
    count(wait.commands),
    duration(wait["waited-ms"]),
    html("code", wait["make-local"]),
  ]);
  return [table(["Waits for the default home", "DB", ">Commands", ">Waited", "To make it local"], rows), html("p.muted", advice)];
}

/** @param {Status} status */
export function homes(status) {
  const fallback = status["default-home"];
  const all = fallback ? [fallback, ...status.homes] : status.homes;
  if (all.length === 0) return null;
  const rows = all.map((home) => [
    prefixCell(home),
    home.db == null ? UNKNOWN : String(home.db),
    home.region ? literal(home.region) : html("span.muted", home.local ? "local" : UNKNOWN),
    [
      html(`span.state.${HOME_TONES.get(home.state) ?? "bad"}`, home.state),
      home.majority && html("small", home.elected ? `a majority has elected ${home.elected}` : "no majority"),
      home["waiting-for"].length > 0 && html("small", `waiting for ${home["waiting-for"].join(", ")}`),
      home["unreachable-from"].length > 0 && html("small", `no link in ${home["unreachable-from"].join(", ")}`),
    ],
    homeGuarantee(home),
    status["home-forwarding"]
      .filter((row) => row.to === (home.elected ?? home.region))
      .map((row) => html("div", `${duration(row["latency-ms"])} from `, literal(row.from))),
    home["changed-ms"] ? date(home["changed-ms"]) : UNKNOWN,
  ]);
  return [
    heading("Homes", plural(status.homes.length, "rule")),
    fallback && html("p", fallback.text),
    table(["Prefix", "DB", "Home", "State", "Guarantee P24", "Forwarding latency", ">Changed"], rows),
    ...(fallback ? homeWaits(fallback) : []),
  ];
}

/** @param {Status} status */
export function changesSlots(status) {
  const slots = status["changes-slots"];
  if (slots.length === 0) return null;
  const hasGroups = status.groups.length > 1;
  const rows = slots.map((slot) => [
    literal(slot.name),
    slot.match ? literal(slot.match) : UNKNOWN,
    slot.into ? literal(slot.into) : UNKNOWN,
    [
      html(`span.state.${SLOT_TONES.get(slot.state) ?? "warn"}`, slot.state),
      hasGroups && slot.state !== "ok" && slot.group && html("small", "in ", literal(slot.group)),
    ],
    duration(slot["lag-ms"]),
    bytes(slot["lag-bytes"]),
  ]);
  return [
    heading("Changes feed", plural(rows.length, "slot")),
    table(["Slot", "Match", "Into", "State", ">Lag", ">Log"], rows),
  ];
}
