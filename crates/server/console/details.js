// The panels about the data: guarantee, failovers, cross-slot calls, hints, backups, scrubbing and shard placement.

/** @import { Failover, Group, Receipt, ScrubCheck, Shard, Status } from "./status.js" */
/** @import { Child, Tone } from "./dom.js" */
import { badge, empty, fact, heading, html, literal, table, withAttributes } from "./dom.js";
import { UNKNOWN, bytes, count, date, displayName, duration, plural } from "./format.js";

/**
 * @param {number | null} records
 * @param {number | null} ms
 */
function exposure(records, ms) {
  if (records == null) return ms ? `up to ${duration(ms)} of writes` : "unknown";
  if (records === 0) return "nothing right now";
  return plural(records, "record") + (ms ? `, up to ${duration(ms)} of writes` : "");
}

/**
 * @param {Group} group
 * @param {Status["mode"]} mode
 */
function guaranteeFacts({ guarantee, acks, fsync, failover }, mode) {
  if (!guarantee) return empty(mode === "leaderless" ? "Unknown: no answer." : "Unknown until a leader answers.");
  const hasLeader = mode !== "leaderless";
  const settings = [hasLeader && acks && `acks ${acks}`, fsync && `fsync ${fsync}`, hasLeader && `failover ${failover}`];
  const survives = guarantee["acknowledged-writes-survive"].map((text) => html("li", text));
  const onFailover = exposure(guarantee["may-be-lost-on-failover-records"], guarantee["may-be-lost-on-failover-ms"]);
  const onPowerLoss = exposure(guarantee["may-be-lost-on-power-loss-records"], guarantee["may-be-lost-on-power-loss-ms"]);
  return html(
    "dl.facts",
    fact("Policy", html("span.spaced", settings.map((setting) => setting && html("code", setting)))),
    fact("Writes", html(`span.state.${guarantee.writes === "accepted" ? "good" : "bad"}`, guarantee.writes)),
    fact("Acknowledged", guarantee.acknowledgements),
    hasLeader && fact("Not yet replicated", onFailover),
    fact("Not yet on disk", onPowerLoss),
    html("dd.wide", html("ul", survives)),
  );
}

/** @param {Status} status */
export function guarantee(status) {
  /** @type {{ names: string[], facts: Element }[]} Groups with the same guarantee are shown once. */
  const distinct = [];
  for (const group of status.groups) {
    const facts = guaranteeFacts(group, status.mode);
    const same = distinct.find((other) => other.facts.isEqualNode(facts));
    if (same) same.names.push(group.name);
    else distinct.push({ names: [group.name], facts });
  }
  const blocks = distinct.flatMap(({ names, facts }) => [
    distinct.length > 1 && html("h3.spaced", names.map((name) => nodeName(name, status))),
    facts,
  ]);
  return [heading("Guarantee in force"), html("div.scroll", blocks)];
}

/**
 * @param {string} name
 * @param {Status} status
 */
function nodeName(name, status) {
  return literal(displayName(name, status));
}

/**
 * @param {Receipt} receipt
 * @param {Status} status
 */
function receiptBlock(receipt, status) {
  const acknowledged = receipt["acknowledged-records"];
  // After a restart, a node no longer knows all that was acknowledged.
  const bound = receipt.lossless || acknowledged === receipt.records ? "" : ` to ${count(receipt.records)}`;
  const unnamed = receipt.keys - receipt["keys-named"].length;
  const archive = receipt["dropped-at-ms"]
    ? html("p.muted", `The archive was deleted on ${date(receipt["dropped-at-ms"])}.`)
    : html("p.muted", "To inspect the archive, run ", html("code", `trefoil diverged show ${receipt.id}`));
  return html(
    `div.receipt.${receipt.lossless ? "plain" : "warn"}`,
    html(
      "p",
      html("strong", `Receipt ${receipt.id}: `),
      `${plural(receipt.records, "record")} cut from `,
      nodeName(receipt.node, status),
      acknowledged == null ? "." : `, ${count(acknowledged)}${bound} of them acknowledged.`,
    ),
    html("p.spaced.keys", receipt["keys-named"].map(literal), unnamed > 0 && `and ${plural(unnamed, "other key")}`),
    archive,
  );
}

/**
 * @param {Receipt} receipt
 * @param {Failover} failover
 */
function belongsTo(receipt, failover) {
  return receipt.group === failover.group && receipt["failover-epoch"] === failover.epoch;
}

/** @param {Status} status */
export function failovers(status) {
  const isEmpty = status.failovers.length + status.receipts.length === 0;
  if (isEmpty && status.mode === "leaderless") return null;
  if (isEmpty) return [heading("Failover history"), empty("No failover on record.")];
  const events = status.failovers.map((failover) => {
    const region = status.mode === "single-leader" && !status.sharding ? "" : `${failover.group} · `;
    return html(
      "li",
      html("p", nodeName(failover.from, status), " → ", nodeName(failover.to, status), html("time.muted", failover["at-ms"] ? date(failover["at-ms"]) : "")),
      html("p.muted", `${region}epoch ${failover.epoch}, from LSN ${count(failover["first-lsn"])}`),
      status.receipts.filter((receipt) => belongsTo(receipt, failover)).map((receipt) => receiptBlock(receipt, status)),
    );
  });
  const others = status.receipts.filter((receipt) => !status.failovers.some((one) => belongsTo(receipt, one)));
  return [
    heading("Failover history", "Newest first"),
    html("div.scroll", html("ol.timeline", events), others.map((receipt) => receiptBlock(receipt, status))),
  ];
}

/** @param {Status} status */
export function crossSlot({ "cross-slot": calls }) {
  if (!calls) return null;
  const rows = calls.samples.map((sample) => [
    sample.command.toUpperCase(),
    html("span.spaced", sample.keys.map(literal)),
    count(sample.calls),
    `${duration(sample["age-ms"])} ago`,
  ]);
  return [
    heading("Cross-slot calls"),
    html("p", calls.text),
    table(["Command", "Sample keys", ">Calls", "Last"], rows),
    html("p.muted", calls.advice),
  ];
}

/** @param {Status} status */
export function hints(status) {
  if (status.mode !== "leaderless") return null;
  const rows = status.hints.map((hint) => [
    nodeName(hint.node, status),
    html("span.spaced", hint.for.map((name) => nodeName(name, status))),
    count(hint.shards),
    count(hint.records),
    bytes(hint.bytes),
  ]);
  return [
    heading("Hinted handoff"),
    rows.length
      ? table(["Held by", "For", ">Shards", ">Records", ">Size"], rows)
      : empty("No node holds writes for an unreachable replica."),
  ];
}

/** @type {Record<string, Tone | undefined>} */
const BACKUP_TONES = { ok: "good", starting: "plain", off: "plain", failing: "bad", forked: "bad" };

/** @param {Status} status */
export function backups(status) {
  const rows = status.groups.flatMap(({ name, backup }) => {
    if (!backup) return [];
    const state = [
      html(`span.state.${BACKUP_TONES[backup.state] ?? "warn"}`, backup.state),
      backup.gaps > 0 && html("small", plural(backup.gaps, "gap")),
      backup["last-error"] && html("small", backup["last-error"]),
    ];
    const ages = [backup["lag-ms"], backup["newest-write-age-ms"], backup["base-age-ms"]];
    return [[nodeName(name, status), state, ...ages.map(duration)]];
  });
  return [
    heading("Backups"),
    rows.length
      ? table(["Source", "State", ">Archive lag", ">Newest write", ">Base backup"], rows)
      : empty("No reachable node archives its log. To take backups, start the nodes with ", html("code", "--backup-to LOCATION"), "."),
  ];
}

/** @type {Map<string, Tone>} */
const SCRUB_TONES = new Map([["verified", "good"], ["pending", "plain"], ["faulty", "bad"]]);

/** @param {ScrubCheck} check */
function scrubCells(check) {
  const age = check["verified-age-ms"];
  const reasons = [...check.faults, check.unverified].map((text) => text && html("small", literal(text)));
  return [
    check.check,
    [html(`span.state.${SCRUB_TONES.get(check.state) ?? "warn"}`, check.state), ...reasons],
    age == null ? "never" : `${duration(age)} ago`,
    check.total ? `${Math.min(Math.floor((100 * check.position) / check.total), 100)} %` : UNKNOWN,
    count(check.found),
    count(check.repaired),
  ];
}

/** @param {Status} status */
export function scrub({ nodes }) {
  if (nodes.every((node) => !node.scrub)) return null;
  const unknown = [UNKNOWN, html("span.state.warn", "unknown"), UNKNOWN, UNKNOWN, UNKNOWN, UNKNOWN];
  const rows = nodes.flatMap((node) =>
    (node.scrub?.map(scrubCells) ?? [unknown]).map((cells) => [literal(node["display-name"]), ...cells]),
  );
  return [
    heading("Scrub", "Checks of files and replicas"),
    table(["Node", "Check", "State", ">Last complete pass", ">Current pass", ">Faults found", ">Repaired"], rows),
  ];
}

/**
 * @param {Shard} shard
 * @param {string} node
 */
function copyState({ assigned, serving }, node) {
  if (assigned.includes(node)) return serving.includes(node) ? "serving" : "incoming";
  return serving.includes(node) ? "outgoing" : "absent";
}

/** @param {Status} status */
export function placement(status) {
  const { placement, nodes } = status;
  if (!placement) return null;
  const { shards, moving, n } = placement;
  const names = new Set([...nodes.map((node) => node.name), ...shards.flatMap((one) => [...one.assigned, ...one.serving])]);
  const rows = [...names].flatMap((name) => {
    const cells = shards.map((shard) => {
      const state = copyState(shard, name);
      return withAttributes(html(`i.${state}`), { title: `Shard ${shard.shard}: ${state}` });
    });
    const isDown = nodes.some((node) => node.name === name && node.state === "unreachable");
    const served = shards.filter((shard) => shard.serving.includes(name)).length;
    return [
      html("span", nodeName(name, status), isDown && badge("bad", "unreachable")),
      html(isDown ? "div.cells.down" : "div.cells", cells),
      html("span.muted", plural(served, "shard")),
    ];
  });
  const legend = ["serving", "incoming", "outgoing"].map((state) => html("span", html(`i.${state}`), state));
  return [
    heading("Shard placement", `${plural(shards.length, "shard")}, n ${n}, ${moving ? count(moving) : "none"} moving`),
    html("div.shards", rows),
    html("p.legend", legend),
  ];
}
