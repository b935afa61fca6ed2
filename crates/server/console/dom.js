// Builds and updates elements. Strings only ever become text nodes or attribute values.

/** @typedef {Node | string | null | false | undefined} Child */
/** @typedef {Record<string, string | number>} Attributes */
/** @typedef {"good" | "warn" | "bad" | "plain"} Tone */

// Control characters are invisible, and bidirectional controls reorder the text around them.
const INVISIBLE = /[\p{Cc}\p{Bidi_Control}]/gu;

/** @param {string} text */
export function visible(text) {
  return text.replace(INVISIBLE, (found) => `\\u${found.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

/**
 * @param {Element} element
 * @param {Attributes} attributes
 * @param {(Child | Child[])[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  for (const child of children.flat()) {
    if (child) element.append(typeof child === "string" ? visible(child) : child);
  }
  return element;
}

/**
 * @param {string} tag A tag name, optionally with classes: `span.badge.good`.
 * @param {(Child | Child[])[]} children
 */
export function html(tag, ...children) {
  const [name, ...classes] = tag.split(".");
  return fill(document.createElement(name), classes.length ? { class: classes.join(" ") } : {}, children);
}

/**
 * @param {Element} element
 * @param {Attributes} attributes
 */
export function withAttributes(element, attributes) {
  return fill(element, attributes, []);
}

/**
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {(Child | Child[])[]} children
 */
export function svg(tag, attributes, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/** @param {string} id */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`index.html has no element "${id}"`);
  return element;
}

/**
 * Makes `children` the content of `parent`. Nodes that are already right stay in place, so that an
 * update keeps the operator's selection, focus and scroll position.
 * @param {Element} parent
 * @param {(Child | Child[])[]} children
 */
export function render(parent, ...children) {
  patchChildren(parent, html("div", ...children));
}

/**
 * @param {Node} shown
 * @param {Node} wanted
 */
function patchChildren(shown, wanted) {
  const children = [...wanted.childNodes];
  children.forEach((child, at) => {
    const old = shown.childNodes[at];
    if (!old) {
      shown.appendChild(child);
    } else if (old.isEqualNode(child)) {
      return;
    } else if (old instanceof Element && child instanceof Element && old.tagName === child.tagName) {
      patchAttributes(old, child);
      patchChildren(old, child);
    } else {
      old.replaceWith(child);
    }
  });
  while (shown.childNodes.length > children.length) shown.lastChild?.remove();
}

/**
 * @param {Element} shown
 * @param {Element} wanted
 */
function patchAttributes(shown, wanted) {
  for (const name of shown.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) shown.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (shown.getAttribute(name) !== value) shown.setAttribute(name, value);
  }
}

/**
 * A card's heading.
 * @param {string} title
 * @param {Child} [note]
 */
export function heading(title, note) {
  return html("header", html("h2", title), html("span.muted", note));
}

/**
 * @param {Tone} tone
 * @param {string} text
 */
export function badge(tone, text) {
  return html(`span.badge.${tone}`, text);
}

/**
 * A key or name, set apart from the text around it.
 * @param {string} text
 */
export function literal(text) {
  return html("bdi.literal", text);
}

/** @param {(Child | Child[])[]} children */
export function empty(...children) {
  return html("p.empty", ...children);
}

/**
 * A link to a page of the console.
 * @param {string} page
 * @param {Record<string, string>} parameters
 * @param {(Child | Child[])[]} children
 */
export function link(page, parameters, ...children) {
  return withAttributes(html("a", ...children), { href: `#${page}?${new URLSearchParams(parameters)}` });
}

/**
 * @param {"copy" | "refresh" | "log-in"} action
 * @param {string} label
 */
export function button(action, label) {
  return withAttributes(html(`button.${action}`, label), { type: "button" });
}

/**
 * An entry of a `dl.facts`.
 * @param {string} term
 * @param {Child | Child[]} description
 */
export function fact(term, description) {
  return [html("dt", term), html("dd", description)];
}

/**
 * An entry of a `dl.figures`.
 * @param {string} label
 * @param {Child} value
 * @param {Tone} [tone]
 */
export function figure(label, value, tone = "plain") {
  return html(`div.figure.${tone}`, html("dt", label), html("dd", value));
}

/**
 * A command with a button that copies it.
 * @param {string} text
 */
export function command(text) {
  return html("div.command", html("code", text), button("copy", "Copy"));
}

/**
 * @param {string[]} columns Titles. Those that start with `>` hold numbers and are aligned right.
 * @param {(Child | Child[])[][]} rows
 */
export function table(columns, rows) {
  const kinds = columns.map((title) => (title.startsWith(">") ? ".number" : ""));
  const titles = columns.map((title) => title.replace(/^>/, ""));
  const head = html("tr", titles.map((title, at) => html(`th${kinds[at]}`, title)));
  // On a phone, a row with many cells becomes a block in which each cell has its own label.
  const body = rows.map((row) => html("tr", row.map((cell, at) => withAttributes(html(`td${kinds[at]}`, cell), { "data-label": titles[at] ?? "" }))));
  return html(columns.length > 2 ? "div.scroll.stacked" : "div.scroll", html("table", html("thead", head), html("tbody", body)));
}
