// The top of the first page: whether the cluster is fine, how busy it is, what will run out, and the incidents.

/** @import { Health, Member, Status, Usage } from "./status.js" */
/** @import { Tone } from "./dom.js" */
import { badge, command, figure, html, link, literal, withAttributes } from "./dom.js";
import { bytes, count, duration, hitRate, largest, micros, nodeState, nodeTone, percent, rate, total } from "./format.js";
import { manualLink } from "./manual.js";

/** @type {Record<Health, { tone: Tone, title: string, severity: string }>} */
const HEALTH = {
  healthy: { tone: "good", title: "Healthy", severity: "Note" },
  degraded: { tone: "warn", title: "Degraded", severity: "Warning" },
  down: { tone: "bad", title: "Down", severity: "Critical" },
};

const WARN_FRACTION = 0.85;
const SOON_MS = 3_600_000;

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
  const ms = largest(nodes.map((node) => node["lag-ms"]));
  return figure("Highest lag", duration(ms), nodes.some((node) => nodeState(node) === "lagging") ? "warn" : "plain");
}

/** @param {Usage} usage */
function fraction({ used, limit }) {
  return limit ? used / limit : 0;
}

/**
 * @param {Usage} usage
 * @returns {Tone}
 */
function usageTone(usage) {
  if (usage.evicts || !usage.limit) return "plain";
  if (fraction(usage) >= 1) return "bad";
  return fraction(usage) >= WARN_FRACTION || (usage["left-ms"] ?? Infinity) < SOON_MS ? "warn" : "good";
}

/** @param {Usage} usage */
function outlook(usage) {
  if (!usage.limit) return "No limit is set";
  if (usage.evicts) return "Evicts keys at the limit";
  if (fraction(usage) >= 1) return "Full";
  return usage["left-ms"] == null ? `${bytes(usage.limit - usage.used)} left` : `Full in about ${duration(usage["left-ms"])} at this rate`;
}

/**
 * The use of a resource on the node that is closest to running out of it.
 * @param {string} title
 * @param {Member[]} nodes
 * @param {"memory" | "disk"} resource
 */
export function meter(title, nodes, resource) {
  const known = nodes.flatMap((node) => (node.capacity[resource] ? [{ node, usage: node.capacity[resource] }] : []));
  /** @param {Usage} usage */
  const urgency = (usage) => ["plain", "good", "warn", "bad"].indexOf(usageTone(usage)) + fraction(usage);
  known.sort((one, other) => urgency(other.usage) - urgency(one.usage) || other.usage.used - one.usage.used);
  if (known.length === 0) return null;
  const { node, usage } = known[0];
  const amount = usage.limit ? `${bytes(usage.used)} of ${bytes(usage.limit)} (${percent(fraction(usage))})` : bytes(usage.used);
  const element = html(
    `div.meter.${usageTone(usage)}`,
    html("p", html("strong", title), html("span", amount)),
    withAttributes(html("progress"), { value: Math.min(fraction(usage), 1), "aria-label": `${title} in use` }),
    html("p", html("span.outlook", outlook(usage)), nodes.length > 1 && html("span.muted", "fullest: ", link("node", { name: node.name }, literal(node["display-name"])))),
  );
  return withAttributes(element, { "data-resource": resource });
}

/** @param {Status} status */
export function overview(status) {
  const { tone, title } = HEALTH[status.health];
  const change = status.membership?.change;
  const nodes = status.nodes.filter((node) => node.role !== "witness");
  const loads = nodes.flatMap((node) => node.load ?? []);
  const errors = total(loads.map((load) => load["errors-per-s"]));
  const silent = loads.length > 0 && loads.length < nodes.length;
  return [
    html(
      `div.health.${tone}`,
      html("h1", title),
      html("p", status.summary),
      status.risk && html("p", status.risk),
      status["default-home"] && html("p", status["default-home"].text),
      change && html("p", `Membership change: ${change}`),
    ),
    html("div.meters", meter("Memory", nodes, "memory"), meter("Disk", nodes, "disk")),
    html(
      "dl.figures",
      ratio("Healthy nodes", status.nodes.map((node) => nodeTone(node) === "good")),
      status.links.length > 0 && ratio("Links up", status.links.map((one) => one.up)),
      highestLag(status.nodes),
      figure(silent ? `Commands / s on ${loads.length} of ${nodes.length}` : "Commands / s", rate(total(loads.map((load) => load["commands-per-s"])))),
      figure("Execution time, p99", micros(largest(loads.map((load) => load["p99-us"])))),
      figure("Hit rate", percent(hitRate(loads))),
      figure("Errors / s", rate(errors), errors ? "warn" : "plain"),
      status.conflicts && figure("Conflicts so far", status.conflicts.total ? link("conflicts", {}, count(status.conflicts.total)) : "0"),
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
        html("p.spaced", manualLink(incident.see), /\btrefoil top\b/.test(incident.command) && link("top", {}, "See what uses the memory")),
      ),
      command(incident.command),
      incident.remedies.length > 0 && html("div.remedies", "Remedy:", incident.remedies.map(command)),
    );
    return withAttributes(element, { "data-kind": incident.kind });
  });
}
