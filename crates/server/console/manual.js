// Renders the manual's troubleshooting page, which the node serves as Markdown. It knows only the syntax of that page.

/** @import { Child } from "./dom.js" */
import { html, link, table, withAttributes } from "./dom.js";

const INLINE = /``\s?(.+?)\s?``|`([^`]+)`|\[([^\]]+)\]\(([^)]+)\)|\*\*([^*]+)\*\*|(<br>)|<a id="[^"]*"><\/a>/g;

/**
 * A link to an entry of the manual.
 * @param {string} see Such as `docs/troubleshooting.md#lag`.
 */
export function manualLink(see) {
  return link("manual", { entry: see.split("#")[1] ?? "" }, "What this means, in the manual");
}

/**
 * @param {string} text
 * @returns {Child[]}
 */
function inline(text) {
  /** @type {Child[]} */
  const children = [];
  let end = 0;
  for (const found of text.matchAll(INLINE)) {
    const [whole, quotedCode, code, label, target, strong, lineBreak] = found;
    children.push(text.slice(end, found.index));
    end = found.index + whole.length;
    if (quotedCode || code) children.push(html("code", quotedCode ?? code));
    else if (strong) children.push(html("strong", inline(strong)));
    else if (lineBreak) children.push(html("br"));
    else if (target?.startsWith("#")) children.push(link("manual", { entry: target.slice(1) }, inline(label)));
    // The other pages are not in the binary.
    else if (target) children.push(...inline(label), html("span.muted", ` (${`docs/${target}`.replace("docs/../", "")})`));
  }
  return [...children, text.slice(end)];
}

/**
 * @param {Element} element
 * @param {boolean} isTarget
 */
function marked(element, isTarget) {
  if (isTarget) withAttributes(element, { tabindex: -1 }).classList.add("target");
  return element;
}

/**
 * @param {string} source One paragraph, heading, list or table.
 * @param {string | null} entry
 */
function block(source, entry) {
  const lines = source.split("\n");
  /** @param {string} text */
  const hasAnchor = (text) => text.includes(`<a id="${entry}">`);
  const [, level, title] = /^(#+) (.*)/.exec(source) ?? [];
  if (title) {
    const anchor = title.toLowerCase().replace(/[^\w -]/g, "").replaceAll(" ", "-");
    return marked(html(`h${level.length}`, inline(title)), anchor === entry);
  }
  if (source.startsWith("|")) {
    const [head, , ...rows] = lines.map((line) => line.split(/(?<!\\)\|/).slice(1, -1).map((cell) => cell.trim().replaceAll("\\|", "|")));
    const element = table(head, rows.map((row) => row.map(inline)));
    element.querySelectorAll("tbody tr").forEach((row, at) => marked(row, hasAnchor(lines[at + 2])));
    return element;
  }
  if (source.startsWith("* ")) return html("ul", source.slice(2).split("\n* ").map((item) => html("li", inline(item.replaceAll("\n", " ")))));
  return marked(html("p", inline(lines.join(" "))), hasAnchor(source));
}

/**
 * @param {string} markdown
 * @param {string | null} entry The anchor to mark.
 */
export function manual(markdown, entry) {
  const blocks = markdown.trim().split(/\n{2,}/).map((source) => block(source, entry));
  const isFound = !entry || blocks.some((one) => one.matches(".target, :has(.target)"));
  return [!isFound && html("p.alert.warn", `This node's manual has no entry "${entry}". It may come from a later release.`), blocks];
}
