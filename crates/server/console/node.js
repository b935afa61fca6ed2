// The page for one node: its state, slow commands, busiest commands, clients and settings.

/** @import { NodeDetails, Part, Setting } from "./data.js" */
/** @import { Status } from "./status.js" */
/** @import { Child } from "./dom.js" */
import { badge, button, empty, figure, heading, html, link, literal, table, withAttributes } from "./dom.js";
import { UNKNOWN, count, date, duration, bytes, micros, nodeState, nodeTone, rate } from "./format.js";
import { meter } from "./overview.js";

const COMMANDS_SHOWN = 15;

/**
 * The node that a page's `name` means. Without one, it is the node that serves the page.
 * @param {Status} status
 * @param {string | null} name
 */
export function namedNode({ nodes, asked }, name) {
  return nodes.find((node) => (name == null ? node.address === asked : [node.name, node["display-name"], node.node].includes(name)));
}

/**
 * The live part of the page.
 * @param {Status} status
 * @param {string | null} name
 */
export function nodeSummary(status, name) {
  const node = namedNode(status, name);
  const choices = status.nodes.map((one) => {
    const choice = link("node", { name: one.name }, html(`span.state.${nodeTone(one)}`, literal(one["display-name"])));
    return one === node ? withAttributes(choice, { "aria-current": "page" }) : choice;
  });
  const switcher = withAttributes(html("nav.choices", choices), { "aria-label": "Nodes" });
  if (!node) return [switcher];
  const uptime = node["uptime-s"] != null && `up for ${duration(node["uptime-s"] * 1000)}`;
  const problem = node["writes-refused"] ?? node.error;
  return [
    switcher,
    html(
      `div.health.${nodeTone(node)}`,
      html("h1", node["display-name"]),
      html("p", [node.role, nodeState(node), node.address, node.version && `release ${node.version}`, uptime].filter(Boolean).join(" · ")),
      problem && html("p", problem),
    ),
    html(
      "dl.figures",
      figure("Commands / s", rate(node.load?.["commands-per-s"])),
      figure("Clients", count(node.clients)),
      figure("Keys", count(node.keys)),
      figure("Lag", duration(node["lag-ms"])),
    ),
    html("div.meters", meter("Memory", [node], "memory"), meter("Disk", [node], "disk")),
  ];
}

/**
 * @template Row
 * @param {string} kind The card's class.
 * @param {Element} title
 * @param {Part<Row>} part
 * @param {(rows: Row[]) => Child} view
 */
function card(kind, title, { rows, error }, view) {
  return html(`section.card.${kind}`, title, error ? empty(`Not shown: ${error}`) : view(rows));
}

/** @param {string} value */
function settingValue(value) {
  return value ? literal(value) : html("span.muted", "empty");
}

/** @param {Setting} setting */
function isAtOdds({ uniform, others }) {
  return uniform && others.length > 0;
}

/** @param {Setting[]} settings */
function settingsTable(settings) {
  const oddFirst = [...settings].sort((one, other) => Number(isAtOdds(other)) - Number(isAtOdds(one)));
  const rows = oddFirst.map((setting) => [
    [literal(setting.name), " ", isAtOdds(setting) && badge("warn", "differs")],
    setting.value == null ? html("span.muted", "secret") : settingValue(setting.value),
    settingValue(setting.default),
    setting.others.length
      ? setting.others.map(([name, value]) => html("div", settingValue(value), html("span.muted", ` on ${name}`)))
      : html("span.muted", setting.value == null ? "not compared" : UNKNOWN),
  ]);
  return rows.length ? table(["Setting", "Value", "Default", "Other values"], rows) : empty("All settings have their defaults.");
}

/** @param {NodeDetails} details */
export function nodeDetails({ slow, commands, clients, settings, uncompared }) {
  const totalUs = commands.rows.reduce((sum, row) => sum + row["total-us"], 0);
  const uncomparedNote = uncompared.length > 0 && `. Not compared with ${uncompared.join(", ")}`;
  return [
    html("p.spaced.muted", `The tables below are from ${date(Date.now())}.`, button("refresh", "Refresh")),
    html(
      "div.columns",
      card("slow", heading("Slow commands", "Newest first"), slow, (rows) =>
        rows.length
          ? table(["Command", ">Took", "When"], rows.map((row) => [
            [literal(row.words.join(" ")), html("small", literal(`${row.client} ${row["client-name"]}`))],
            micros(row["duration-us"]),
            date(row["at-ms"]),
          ]))
          : empty("No command has taken longer than ", html("code", "slowlog-log-slower-than"), "."),
      ),
      card("busiest", heading("Busiest commands", "By total time since the start or CONFIG RESETSTAT"), commands, (rows) =>
        table(["Command", ">Calls", ">Share of time", ">Per call", ">Errors"], rows.slice(0, COMMANDS_SHOWN).map((row) => [
          row.name.toUpperCase().replace("|", " "),
          count(row.calls),
          totalUs ? `${Math.round((100 * row["total-us"]) / totalUs)} %` : UNKNOWN,
          micros(row.calls ? row["total-us"] / row.calls : null),
          count(row.errors),
        ])),
      ),
    ),
    card("clients", heading("Clients", !clients.error && `${count(clients.rows.length)} of ${count(clients.total)}, by memory`), clients, (rows) =>
      table(["Address", "Name", "User", "Last command", ">Age", ">Idle", ">Memory"], rows.map((row) => [
        literal(row.address),
        row.name ? literal(row.name) : UNKNOWN,
        literal(row.user),
        row.command,
        duration(row["age-s"] * 1000),
        duration(row["idle-s"] * 1000),
        bytes(row.memory),
      ])),
    ),
    card("settings", heading("Settings", `Those that differ from their default or from another node${uncomparedNote || ""}`), settings, settingsTable),
  ];
}
