// The panels about the cluster's present state: overview, alerts, shards, nodes, links, homes and feed slots.

/** @import { Health, Home, LagHistory, Member, Rebalance, Status } from "./status.js" */
/** @import { Child, Tone } from "./dom.js" */
import { badge, command, heading, html, literal, table, withAttributes } from "./dom.js";
import { UNKNOWN, bytes, count, date, displayName, duration, largest, linkTone, nodeTone, plural } from "./format.js";

/** @type {Record<Health, { tone: Tone, title: string, severity: string }>} */
const HEALTH = {
  healthy: { tone: "good", title: "Healthy", severity: "Note" },
  degraded: { tone: "warn", title: "Degraded", severity: "Warning" },
  down: { tone: "bad", title: "Down", severity: "Critical" },
};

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
 * @param {string} label
 * @param {string} value
 * @param {Tone} [tone]
 */
function figure(label, value, tone = "plain") {
  return html(`div.figure.${tone}`, html("dt", label), html("dd", value));
}

/**
 * @param {string} label
 * @param {boolean[]} checks
 */
function ratio(label, checks) {
  const passed = checks.filter(Boolean).length;
  return figure(label, `${passed} / ${checks.length}`, passed < checks.length ? "warn" : "plain");
}

/** @param {Member[]} nodes */
function highestLag(nodes) {
  // The healthy nodes' lag says nothing about a node that is cut off.
  const isUnknown = nodes.some((node) => node.role !== "witness" && !node.healthy && node["lag-ms"] == null);
  if (isUnknown) return figure("Highest lag", "Unknown", "warn");
  return figure("Highest lag", duration(largest(nodes.map((node) => node["lag-ms"]))));
}

/** @param {Status} status */
export function overview(status) {
  const { tone, title } = HEALTH[status.health];
  const backups = status.groups.flatMap((group) => group.backup ?? []);
  const backupTone = backups.every((backup) => backup.state === "ok") ? "plain" : "warn";
  // Only leaders report on backups, so a missing leader leaves them unknown.
  const noBackups = status.groups.some((group) => group.guarantee) ? "Off" : UNKNOWN;
  const backupLag = backups.length ? duration(largest(backups.map((backup) => backup["lag-ms"]))) : noBackups;
  const change = status.membership?.change;
  return [
    html(
      `div.health.${tone}`,
      html("h1", title),
      html("p", status.summary),
      status.risk && html("p", status.risk),
      change && html("p", `Membership change: ${change}`),
    ),
    html(
      "dl.figures",
      ratio("Healthy nodes", status.nodes.map((node) => node.healthy)),
      status.links.length > 0 && ratio("Links up", status.links.map((link) => link.up)),
      highestLag(status.nodes),
      figure("Backup lag", backupLag, backupTone),
    ),
  ];
}

/** @param {Status} status */
export function alerts(status) {
  if (status.incidents.length === 0) return null;
  return status.incidents.map((incident) => {
    const { tone, severity } = HEALTH[incident.health];
    const alertTone = tone === "good" ? "plain" : tone;
    const element = html(
      `div.alert.${alertTone}`,
      html(
        "div",
        badge(alertTone, severity),
        html("strong", incident.cause),
        incident.effects.length > 0 && html("p", `Effect: ${incident.effects.join("; ")}`),
        incident.advice && html("p", `Next: ${incident.advice}`),
        html("small", `See ${incident.see}`),
      ),
      command(incident.command),
      incident.remedies.length > 0 && html("div.remedies", "Remedy:", incident.remedies.map(command)),
    );
    return withAttributes(element, { "data-kind": incident.kind });
  });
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

/** @param {Status} status */
export function nodes(status) {
  /** @param {Member} node */
  const place = (node) => [...new Set([status.mode === "leaderless" ? "" : node.region, node.zone])].filter(Boolean);
  const hasPlaces = status.nodes.some((node) => place(node).length > 0);
  const columns = ["Node", "Address", ...(status.sharding ? ["Shard"] : []), ...(hasPlaces ? ["Location"] : []), "Role", "State"];
  const rows = status.nodes.map((node) => [
    [
      withAttributes(html("span", consoleLink(node) ?? literal(node["display-name"])), { title: node.node }),
      status.mode === "leaderless" && node.name !== node["display-name"] && html("small", node.name),
    ],
    node.address || UNKNOWN,
    ...(status.sharding ? [String(node.shard ?? UNKNOWN)] : []),
    ...(hasPlaces ? [place(node).join(" / ") || UNKNOWN] : []),
    node.role === "leader" ? html("strong", node.role) : node.role,
    [html(`span.state.${nodeTone(node)}`, node.state), node.error && html("small", node.error)],
    duration(node["lag-ms"]),
    count(node["lag-records"]),
    count(node.keys),
    bytes(node.memory),
    count(node.clients),
    duration(node["uptime-s"] == null ? null : node["uptime-s"] * 1000),
    node.version || UNKNOWN,
  ]);
  return [
    heading("Nodes"),
    table([...columns, ">Lag", ">Records behind", ">Keys", ">Memory", ">Clients", ">Uptime", ">Version"], rows),
  ];
}

/**
 * @param {LagHistory} history
 * @param {Status} status
 */
export function missingHistory({ missing }, status) {
  const names = missing.length > 3 ? plural(missing.length, "node") : missing.map((name) => displayName(name, status)).join(", ");
  return names && `The earlier part lacks the measurements taken by ${names}.`;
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
  const rows = downFirst.map((link) => [
    [literal(displayName(link.from, status)), " → ", literal(displayName(link.to, status))],
    [html(`span.state.${linkTone(link, status)}`, link.state), link.error && html("small", link.error)],
    duration(link["lag-ms"]),
    count(link["lag-records"]),
    bytes(link["lag-bytes"]),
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

/** @param {Status} status */
export function homes(status) {
  if (status.homes.length === 0) return null;
  const rows = status.homes.map((home) => [
    home.prefix ? literal(home.prefix) : html("span.muted", "whole database"),
    String(home.db),
    home.region ? literal(home.region) : UNKNOWN,
    [
      html(`span.state.${HOME_TONES.get(home.state) ?? "bad"}`, home.state),
      home["waiting-for"].length > 0 && html("small", `waiting for ${home["waiting-for"].join(", ")}`),
      home["unreachable-from"].length > 0 && html("small", `no link in ${home["unreachable-from"].join(", ")}`),
    ],
    homeGuarantee(home),
    status["home-forwarding"]
      .filter((row) => row.to === home.region)
      .map((row) => html("div", `${duration(row["latency-ms"])} from `, literal(row.from))),
    date(home["changed-ms"]),
  ]);
  return [
    heading("Homes", plural(rows.length, "rule")),
    table(["Prefix", "DB", "Home", "State", "Guarantee P24", "Forwarding latency", ">Changed"], rows),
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
