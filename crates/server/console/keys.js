// The pages for keys: a list by prefix, and one key with each replica's copy and its siblings.

/** @import { Contrast, Excerpt, KeyPage, KeyView, Replica, Sibling, SiblingGroup, StoredValue } from "./data.js" */
/** @import { Child, Tone } from "./dom.js" */
import { badge, button, command, empty, fact, heading, html, link, literal, table } from "./dom.js";
import { LAGGING_MS, UNKNOWN, bytes, count, date, duration, instant, plural } from "./format.js";

/** @type {Record<Replica["verdict"], Tone>} */
const TONES = { same: "good", similar: "plain", unknown: "warn", differs: "bad" };
/** The elements, and the characters of each, that the table of replicas shows. */
const BRIEF_ELEMENTS = 3;
const BRIEF_LENGTH = 60;
/** The characters that are shown of the start of a long key name, and of its end. */
const NAME_START = 100;
const NAME_END = 40;
/** This much lag is marked on a replica that differs, because it may be the reason. */
const SUSPECT_LAG_MS = 500;

/** @type {Record<string, string[] | undefined>} */
const COLUMNS = { hash: ["Field", "Value"], zset: ["Member", "Score"], stream: ["Entry", "Fields"], "ReJSON-RL": ["Path", "Value"] };

/**
 * @param {Excerpt} excerpt
 * @param {number} [length] The most characters to show.
 * @returns {Child[]}
 */
function shown({ text, cut }, length = Infinity) {
  if (!text) return [html("span.muted", cut ? "not shown" : "empty")];
  return [literal(text.slice(0, length)), (cut || text.length > length) && html("span.muted", "…")];
}

/**
 * A difference in its context.
 * @param {Contrast} contrast
 * @returns {Child[]}
 */
function marked({ before, text, after, "cut-before": cutBefore, cut }) {
  if (!before && !text && !after) return [html("span.muted", "empty")];
  return [html("bdi.literal.contrast", cutBefore && html("span.muted", "…"), before, html("mark", text), after, cut && html("span.muted", "…"))];
}

/**
 * @param {string} start
 * @param {string} end
 */
function abridged(start, end) {
  return [literal(start.slice(0, NAME_START)), html("span.muted", " … "), literal(end)];
}

/**
 * @param {KeyPage["keys"][0]} key
 * @param {string} db
 */
function keyLink({ name, length, end, ref }, db) {
  if (!name.cut) return link("key", { name: name.text, db }, name.text.length > 2 * NAME_START ? abridged(name.text, name.text.slice(-NAME_END)) : shown(name));
  const text = abridged(name.text, end ?? "");
  return [...(ref ? [link("key", { ref, db }, text)] : text), html("small", `The name has ${bytes(length)}${ref ? "" : ", too much to open"}`)];
}

/**
 * @param {KeyPage} page
 * @param {URLSearchParams} query
 */
export function keyList({ keys, cursor, sources }, query) {
  const [prefix, db] = [query.get("prefix") ?? "", query.get("db") ?? "0"];
  const sorted = [...keys].sort((one, other) => one.name.text.localeCompare(other.name.text, "en", { numeric: true }));
  const rows = sorted.map((key) => [keyLink(key, db), key.type]);
  const nodes = sources.length > 3 ? plural(sources.length, "node") : sources.map(({ name }) => name).join(", ");
  const none = query.has("cursor") ? "No more keys." : `On ${nodes}, database ${db} has no key${prefix && " with this prefix"} that this user may read.`;
  return [
    heading("Browse", rows.length > 0 && `${plural(rows.length, "key")} on this page, from ${nodes}${cursor ? "; pages are in no order" : ""}`),
    sources.map(({ name, stale }) => stale && html("p.alert.warn", `Recent keys may be missing on ${name}: ${stale}.`)),
    rows.length ? table(["Key", "Type"], rows) : empty(cursor ? "No match among the keys searched so far." : none),
    html(
      "p.spaced.pager",
      query.has("cursor") && link("keys", { prefix, db }, "First page"),
      cursor && link("keys", { prefix, db, cursor }, rows.length ? "Next page" : "Search further"),
    ),
  ];
}

/** @param {StoredValue} value */
function size({ type, length }) {
  if (length == null) return null;
  return type === "string" ? bytes(length) : plural(length, "element");
}

/** @param {StoredValue} value */
function preview({ type, length, preview: elements }) {
  if (elements.length === 0) return empty(length === 0 ? "It has no elements." : `There is no preview of this ${type}.`);
  const left = type === "string" ? 0 : (length ?? 0) - elements.length;
  const rows = elements.map(({ name, value }) => [...(name ? [shown(name)] : []), shown(value)]);
  return [
    elements[0].name ? table(COLUMNS[type] ?? ["Name", "Value"], rows) : html("div.values", rows.map((row) => html("p", ...row))),
    left > 0 && html("p.muted", `and ${count(left)} more`),
  ];
}

/**
 * A replica's first elements. Those that not every replica shows come first.
 * @param {Replica} replica
 * @param {Replica[]} all
 */
function holdings({ value, verdict }, all) {
  if (!value) return verdict === "unknown" ? UNKNOWN : "no such key";
  const previews = all.flatMap((one) => (one.value ? [new Set(one.value.preview.map((element) => JSON.stringify(element)))] : []));
  /** @param {StoredValue["preview"][0]} element */
  const isCommon = (element) => Number(previews.every((one) => one.has(JSON.stringify(element))));
  const ordered = value.type === "list" ? value.preview : value.preview.toSorted((one, other) => isCommon(one) - isCommon(other));
  const elements = ordered.slice(0, BRIEF_ELEMENTS).map(({ name, value: text }) =>
    html("div", name && [...shown(name, BRIEF_LENGTH), " = "], shown(text, BRIEF_LENGTH)),
  );
  const deadline = value["deadline-ms"] != null && `expires ${date(value["deadline-ms"])}`;
  return [...elements, html("small", [value.type, size(value), deadline].filter(Boolean).join(", "))];
}

/** @param {KeyView} view */
function replicas(view) {
  const rows = view.replicas.map((replica) => {
    const isBehind = replica.state === "lagging" || (replica["lag-ms"] ?? 0) >= (replica.verdict === "differs" ? SUSPECT_LAG_MS : LAGGING_MS);
    const state = isBehind && ["ok", "streaming"].includes(replica.state) ? "lagging" : replica.state;
    const isReference = replica["display-name"] === view.reference;
    return [
      [link("node", { name: replica.name }, literal(replica["display-name"])), html("small", [replica.role, replica.region].filter(Boolean).join(", "))],
      [
        html(`span.state.${isReference ? "plain" : TONES[replica.verdict]}`, isReference ? "reference" : replica.verdict),
        replica.detail && html("small", replica.detail),
      ],
      holdings(replica, view.replicas),
      html(`span.state.${["ok", "streaming"].includes(state) ? "good" : "warn"}`, state),
      [isBehind ? badge("warn", duration(replica["lag-ms"])) : duration(replica["lag-ms"]), Boolean(replica["lag-records"]) && html("small", plural(replica["lag-records"] ?? 0, "record"))],
    ];
  });
  return html(
    "section.card.replicas",
    heading("Replicas", view.verdict === "differs" && "A write between two reads also shows as a difference. Refresh to be sure."),
    table(["Node", "Copy", "Holds", "State", ">Lag"], rows),
  );
}

/**
 * The places in which a replica's value differs from the reference.
 * @param {Replica} replica
 * @param {KeyView} view
 */
function differences({ "display-name": node, differences: found, "difference-count": total, value }, { reference }) {
  if (found.length === 0 || !value) return null;
  const isText = !found[0].name && found[0].index == null;
  /** @param {Contrast | null} side */
  const cell = (side) => html("div", ...(side ? (value.type === "set" ? ["present"] : marked(side)) : [html("mark", "absent")]));
  const rows = found.map(({ name, index, own, reference: other }) => [
    [
      ...(name ? (name.cut || name["cut-before"] ? marked(name) : [literal(name.before + name.text + name.after)]) : [count(index ?? own?.offset)]),
      !isText && own && other && own["cut-before"] && html("small", `at byte ${count(own.offset)}`),
    ],
    cell(own),
    cell(other),
  ]);
  const place = isText ? "Byte" : ({ list: "Index", set: "Member" }[value.type] ?? COLUMNS[value.type]?.[0] ?? "Name");
  return html(
    "section.card.differences",
    heading(`Where ${node} differs`, total > found.length && `The first ${found.length} of ${count(total)}`),
    table([place, `On ${node}`, `On ${reference}`], rows),
  );
}

/**
 * @param {Sibling} sibling
 * @param {boolean} isLast
 */
function sibling({ region, "at-ms": at, type, value, length, contrast, command: text }, isLast) {
  const isLong = contrast != null && (contrast.cut || contrast["cut-before"]);
  const forType = isLast ? "To keep this value, write to it." : "To keep this value, delete the key and write it again. CONFLICT LOG has its elements.";
  return html(
    "div.sibling",
    html("p.spaced", html("strong", region ? literal(region) : "Unknown region"), type && html("span", type), isLast && badge("plain", type ? "visible" : "latest")),
    html("p.muted", instant(at)),
    html("div.values", html("p", isLong ? marked(contrast) : shown(value))),
    isLong && html("details", html("summary", `Differs at byte ${count(contrast.offset)} of ${count(length)}`), html("div.values", html("p", shown(value)))),
    text ? [html("small", "To keep this value:"), command(text)] : html("small", type ? forType : "To keep this value, write it again."),
  );
}

/** @param {SiblingGroup} group */
function siblings({ type, name, values }) {
  const title = type ? name.text && html("h3", "In ", shown(name)) : html("h3", "Between types");
  return [title, html("div.siblings", values.map((one, at) => sibling(one, at === values.length - 1)))];
}

/** @param {KeyView} view */
function conflict(view) {
  const more = view["more-siblings"] && html("p.muted", "Other fields may have siblings. CONFLICT SIBLINGS lists all of them.");
  if (view.siblings.length === 0 && !view["siblings-denied"]) return more || null;
  return html(
    "section.card.conflict",
    heading("Conflict", "These values were written concurrently. Reads show only one, and the others stay until the next write."),
    view.siblings.flatMap(siblings),
    more,
    view["siblings-denied"] && html("p", `The key has siblings, which are not shown: ${view["siblings-denied"]}`),
  );
}

/** @param {KeyView} view */
export function keyView(view) {
  const { value } = view;
  const hasSiblings = view.siblings.length > 0 || view["siblings-denied"];
  const isLong = view.key.length > 2 * NAME_START;
  const deadline = value?.["deadline-ms"];
  return [
    html(
      `div.health.${view.verdict === "same" && hasSiblings ? "warn" : TONES[view.verdict]}`,
      html("h1", isLong ? abridged(view.key, view.key.slice(-NAME_END)) : shown({ text: view.key, cut: false })),
      isLong && html("details", html("summary", "Whole name"), command(view.key)),
      html("p.spaced", html("span", view.summary, hasSiblings && ". The key has an unresolved conflict", "."), button("refresh", "Refresh")),
    ),
    conflict(view),
    view.replicas.map((replica) => differences(replica, view)),
    replicas(view),
    html(
      "div.columns",
      html(
        "section.card.about",
        heading("Key"),
        html(
          "dl.facts",
          value ? fact("Type", value.type) : fact("Type", `No such key on ${view.reference}`),
          value && fact("Size", [size(value), value.memory != null && `${bytes(value.memory)} of memory`].filter(Boolean).join(", ") || UNKNOWN),
          value && fact("Deadline", deadline == null ? "None" : date(deadline)),
          fact("Database", String(view.db)),
          fact("Slot", String(view.slot)),
          view.shard != null && fact("Shard", String(view.shard)),
          view.partition != null && fact("Partition", String(view.partition)),
          view.home != null && fact("Home", literal(view.home)),
        ),
      ),
      value && html("section.card.preview", heading("Value", `On ${view.reference}`), preview(value)),
    ),
  ];
}
