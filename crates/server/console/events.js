// The events that the plots mark: failovers, starts, refused writes, lost writes and moved homes.

/** @import { Status } from "./status.js" */
import { html } from "./dom.js";
import { clock, displayName, plural } from "./format.js";

/** @typedef {{ seconds: number, text: string }} Event */
/** @typedef {{ seconds: number, texts: string[] }} Mark Events that are too close together to be drawn apart. */

const MARKS_MAX = 9;
const TEXTS_MAX = 4;
const APART_SECONDS = 5;

/**
 * @param {Status} status
 * @returns {Event[]}
 */
function reported(status) {
  /** @param {string} name */
  const named = (name) => displayName(name, status);
  /** @type {[number | null, string][]} */
  const events = [];
  for (const one of status.failovers) events.push([one["at-ms"], `Failover from ${named(one.from)} to ${named(one.to)}`]);
  for (const one of status.receipts) events.push([one["cut-at-ms"], `${plural(one.records, "record")} cut from ${named(one.node)}`]);
  events.push([status["default-home"]?.["changed-ms"] || null, "The default home changed"]);
  for (const one of status.homes) events.push([one["changed-ms"], `The home of "${one.prefix}" changed`]);
  for (const { "uptime-s": uptime, "display-name": name } of status.nodes) {
    events.push([uptime == null ? null : status["at-ms"] - uptime * 1000, `${name} started`]);
  }
  return events.flatMap(([ms, text]) => (ms == null ? [] : [{ seconds: ms / 1000, text }]));
}

/**
 * The newest marks, oldest first.
 * @param {Status} status
 * @param {Event[]} more Events that the status does not have.
 * @param {number} span In seconds.
 */
export function marks(status, more, span) {
  const events = [...reported(status), ...more].filter(({ seconds }) => seconds > status["at-ms"] / 1000 - span);
  /** @type {Mark[]} */
  const found = [];
  for (const { seconds, text } of events.sort((one, other) => one.seconds - other.seconds)) {
    const last = found.at(-1);
    if (last && seconds - last.seconds < APART_SECONDS) last.texts.push(text);
    else found.push({ seconds, texts: [text] });
  }
  return found.slice(-MARKS_MAX);
}

/**
 * The key to the numbers on the plots.
 * @param {Mark[]} found
 */
export function markList(found) {
  return found.map(({ seconds, texts }, at) => {
    const shown = [...texts].sort((one, other) => Number(one.endsWith(" started")) - Number(other.endsWith(" started")) || one.localeCompare(other));
    const more = texts.length > TEXTS_MAX && `, and ${texts.length - TEXTS_MAX} more`;
    return html("li", html("b", String(at + 1)), html("time.muted", clock(seconds)), html("span", shown.slice(0, TEXTS_MAX).join(", "), more));
  });
}
