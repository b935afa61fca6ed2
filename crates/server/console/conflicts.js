// The conflict log: its newest entries from the status, and a page that lists all of them.

/** @import { ConflictPage } from "./data.js" */
/** @import { Conflict, Status } from "./status.js" */
import { button, empty, heading, html, link, literal, table } from "./dom.js";
import { UNKNOWN, count, date, plural } from "./format.js";

/** The most characters of a key or field. */
const NAME_LENGTH = 100;

/** @type {Record<string, string | undefined>} */
const DUPLICATES = { "duplicate-pop": "popped twice", "duplicate-lock": "granted twice" };

/**
 * @param {string} name
 * @param {boolean} [isCut]
 */
function abridged(name, isCut) {
  return literal(name.length > NAME_LENGTH || isCut ? `${name.slice(0, NAME_LENGTH)}…` : name);
}

/** @param {Conflict} conflict */
function keyLink({ key, db, "key-cut": isCut, "key-ref": ref }) {
  if (ref) return link("key", { ref, db: String(db) }, abridged(key, isCut));
  return isCut ? abridged(key, isCut) : link("key", { name: key.replaceAll("\\", "\\\\"), db: String(db) }, abridged(key));
}

/** @param {Conflict[]} conflicts */
function conflictTable(conflicts) {
  const rows = conflicts.map((conflict) => [
    [
      keyLink(conflict),
      conflict.db > 0 && html("small", `database ${conflict.db}`),
      conflict.field && html("small", "field ", abridged(conflict.field)),
      conflict["kept-type"] && html("small", `${conflict["kept-type"]} over ${conflict["lost-type"]}`),
      conflict.kind !== "value" && html("small", DUPLICATES[conflict.kind] ?? conflict.kind),
    ],
    conflict.state ? html(`span.state.${conflict.state === "open" ? "warn" : "good"}`, conflict.state) : UNKNOWN,
    literal(conflict["kept-region"]),
    literal(conflict["lost-region"]),
    date(conflict["kept-at-ms"]),
  ]);
  return table(["Key", "State", "Kept", "Lost", "Written"], rows);
}

/** @param {Status} status */
export function recentConflicts({ conflicts }) {
  if (!conflicts) return null;
  const { total, recent } = conflicts;
  if (total === 0) return [heading("Recent conflicts"), empty("No value has lost to a concurrent write.")];
  return [
    heading("Recent conflicts", link("conflicts", {}, `List all (${count(total)} so far)`)),
    recent.length ? conflictTable(recent) : empty("No recent conflict is about a key that this user may read."),
  ];
}

/**
 * @param {ConflictPage} page
 * @param {URLSearchParams} query
 */
export function conflictList({ conflicts, cursor, missing }, query) {
  const open = conflicts.filter((conflict) => conflict.state === "open").length;
  const scope = cursor || query.has("cursor") ? " on this page" : "";
  return [
    heading("Conflicts", conflicts.length > 0 && `${plural(conflicts.length, "conflict")}${scope}, ${count(open)} open, newest first`),
    missing.map((why) => html("p.alert.warn", `The list lacks the log of ${why}.`)),
    conflicts.length ? conflictTable(conflicts) : empty("The logs that were read have no entry about a key that this user may read."),
    html(
      "p.spaced.pager",
      query.has("cursor") && link("conflicts", {}, "Newest"),
      cursor && link("conflicts", { cursor }, "Older"),
      button("refresh", "Refresh"),
    ),
  ];
}
