// Draws the nodes and their links: a tree for one leader, a column per region or shard, or a leaderless ring.
// On a phone, they are in one column.

/** @import { Link, Member, Status } from "./status.js" */
import { heading, html, svg } from "./dom.js";
import { displayName, duration, largest, linkTone, nodeState, nodeTone, worstTone } from "./format.js";

/** @typedef {{ x: number, y: number }} Point */
/**
 * @typedef {object} Layout
 * @property {Map<string, Point>} centers By node name.
 * @property {Element[]} frames Drawn behind the nodes.
 * @property {number} headroom The height needed above the topmost nodes.
 * @property {number} [sideroom] The width needed to the right of the nodes. The drawing then has no least width.
 * @property {(from: Point, to: Point, link: Link) => { path: string, label: Point | null }} route
 */

const WIDTH = 156;
const HEIGHT = 50;
const MARGIN = 20;
const MIN_CANVAS_WIDTH = 560;
const PHONE = matchMedia("(max-width: 700px)");
const NAME_LENGTH = 14;
/** With more lines than this, only unhealthy links have a label. */
const LABELED_LINES = 8;

/**
 * @param {Member[]} nodes
 * @returns {Layout}
 */
function tree(nodes) {
  const leader = nodes.find((node) => node.role === "leader");
  const others = nodes.filter((node) => node !== leader);
  const centers = new Map(others.map((node, at) => [node.name, { x: 340, y: (at - (others.length - 1) / 2) * 92 }]));
  if (leader) centers.set(leader.name, { x: 0, y: 0 });
  /** @type {Layout["route"]} */
  const route = (from, to) => {
    const [start, end] = [from.x + WIDTH / 2, to.x - WIDTH / 2];
    const bend = start + 45;
    return {
      path: `M${start} ${from.y}C${bend} ${from.y} ${bend} ${to.y} ${bend + 45} ${to.y}H${end}`,
      label: { x: end - 48, y: to.y },
    };
  };
  return { centers, frames: [], headroom: 0, route };
}

/**
 * @param {Status} status
 * @returns {Layout}
 */
function columns({ groups: allGroups, nodes, sharding }) {
  const [columnStep, rowStep, indent] = [WIDTH + 66, HEIGHT + 14, 20];
  /** @type {Layout["centers"]} */
  const centers = new Map();
  // A new shard has no nodes to draw yet.
  const groups = allGroups.filter((group) => nodes.some((node) => node.group === group.name));
  const frames = groups.map((group, column) => {
    const members = nodes.filter((node) => node.group === group.name);
    members.sort((one, other) => Number(other.name === group.leader) - Number(one.name === group.leader));
    const x = column * columnStep;
    members.forEach((node, row) => centers.set(node.name, { x: x + (row ? indent : 0), y: row * rowStep }));
    const [left, top, height] = [x - WIDTH / 2 - 12, -HEIGHT / 2 - 12, members.length * rowStep + 34];
    return svg(
      "g",
      { class: "frame" },
      svg("rect", { x: left, y: top, width: WIDTH + indent + 24, height, rx: 12 }),
      svg("text", { x: left + 14, y: top + height - 13 }, shorten(group.name)),
    );
  });
  /** @param {number} span */
  const rise = (span) => 20 + (span / columnStep) * 30;
  /** @type {Layout["route"]} */
  const route = (from, to, link) => {
    if (link.kind === "follower") {
      return { path: `M${from.x - WIDTH / 2 + 9} ${from.y}V${to.y}H${to.x}`, label: null };
    }
    const [top, height] = [-HEIGHT / 2, rise(Math.abs(to.x - from.x))];
    // The middle of a cubic curve is three quarters of the way to its control points.
    const control = top - height / 0.75;
    return {
      path: `M${from.x} ${top}C${from.x} ${control} ${to.x} ${control} ${to.x} ${top}`,
      label: { x: (from.x + to.x) / 2, y: top - height },
    };
  };
  return { centers, frames, headroom: sharding ? 0 : rise((groups.length - 1) * columnStep), route };
}

/**
 * @param {Member[]} nodes
 * @returns {Layout}
 */
function ring(nodes) {
  const [radiusX, radiusY] = [Math.max(190, nodes.length * 30), Math.max(135, nodes.length * 20)];
  const centers = new Map(
    nodes.map((node, at) => {
      const angle = (2 * Math.PI * at) / nodes.length;
      return [node.name, { x: Math.round(radiusX * Math.sin(angle)), y: Math.round(-radiusY * Math.cos(angle)) }];
    }),
  );
  /** @type {Layout["route"]} */
  const route = (from, to) => {
    // Opposite nodes' links cross in the center, where their labels would cover each other.
    const along = nodes.length > 2 && from.x === -to.x && from.y === -to.y ? 0.35 : 0.5;
    return {
      path: `M${from.x} ${from.y}L${to.x} ${to.y}`,
      label: { x: from.x + (to.x - from.x) * along, y: from.y + (to.y - from.y) * along },
    };
  };
  return { centers, frames: [], headroom: 0, route };
}

/**
 * One column, in which the links are arcs.
 * @param {Status} status
 * @returns {Layout}
 */
function stack({ nodes, groups, mode }) {
  const [rowStep, titleHeight, widest] = [HEIGHT + 18, 30, 116];
  const hasFrames = mode !== "leaderless" && groups.length > 1;
  /** @type {Layout["centers"]} */
  const centers = new Map();
  let y = 0;
  const frames = [...new Set(nodes.map((node) => node.group))].flatMap((group) => {
    const members = nodes.filter((node) => node.group === group);
    members.sort((one, other) => Number(other.role === "leader") - Number(one.role === "leader"));
    const [left, top, height] = [-WIDTH / 2 - 8, y - HEIGHT / 2 - 8, members.length * rowStep + titleHeight - 8];
    members.forEach((node, row) => centers.set(node.name, { x: 0, y: y + row * rowStep }));
    y += members.length * rowStep + (hasFrames ? titleHeight : 0);
    const parts = [svg("rect", { x: left, y: top, width: WIDTH + 16, height, rx: 12 }), svg("text", { x: left + 12, y: top + height - 9 }, shorten(group))];
    return hasFrames ? [svg("g", { class: "frame" }, parts)] : [];
  });
  const longest = Math.max(...[...centers.values()].map((center) => center.y), 2 * rowStep);
  /** @type {Layout["route"]} */
  const route = (from, to) => {
    const [start, reach] = [WIDTH / 2, 44 + ((widest - 44) * Math.max(Math.abs(to.y - from.y) - rowStep, 0)) / (longest - rowStep)];
    const control = start + reach / 0.75;
    return { path: `M${start} ${from.y}C${control} ${from.y} ${control} ${to.y} ${start} ${to.y}`, label: { x: start + reach, y: (from.y + to.y) / 2 } };
  };
  return { centers, frames, headroom: 0, sideroom: widest + 32, route };
}

/**
 * Cuts the middle, because the names of a cluster's nodes usually differ at the end.
 * @param {string} name
 */
function shorten(name) {
  const characters = [...name];
  if (characters.length <= NAME_LENGTH) return name;
  return `${characters.slice(0, NAME_LENGTH / 2 - 1).join("")}…${characters.slice(-NAME_LENGTH / 2).join("")}`;
}

/**
 * @param {Member} node
 * @param {Point} center
 */
function drawNode(node, { x, y }) {
  const tone = nodeTone(node);
  return svg(
    "g",
    { class: `node ${tone}${node.role === "leader" ? " leader" : ""}`, transform: `translate(${x - WIDTH / 2} ${y - HEIGHT / 2})` },
    svg("title", {}, [node["display-name"], node.address, node.error].filter(Boolean).join(" · ")),
    svg("rect", { width: WIDTH, height: HEIGHT, rx: 9 }),
    svg("circle", { cx: 16, cy: 17, r: 4.5 }),
    svg("text", { class: "name", x: 28, y: 21 }, shorten(node["display-name"])),
    svg("text", { x: 12, y: 39 }, tone === "good" ? node.role : `${node.role} · ${nodeState(node)}`),
  );
}

/**
 * Draws one line for both directions between two nodes, in the state of the worse one.
 * @param {Link[]} pair
 * @param {Layout} layout
 * @param {Status} status
 * @param {boolean} isCrowded
 */
function drawLink(pair, layout, status, isCrowded) {
  const [from, to] = [layout.centers.get(pair[0].from), layout.centers.get(pair[0].to)];
  if (!from || !to) return { line: null, label: null };
  const tone = worstTone(pair.map((link) => linkTone(link, status)));
  const { path, label } = layout.route(from, to, pair[0]);
  /** @param {Link} link */
  const ends = (link) => [link.from, link.to].map((name) => displayName(name, status)).join(" → ");
  const title = pair.map((link) => `${ends(link)}: ${link.state}, lag ${duration(link["lag-ms"])}`);
  const line = svg("path", { class: `link ${tone}`, d: path }, svg("title", {}, title.join("; ")));
  if (!label || (isCrowded && tone === "good")) return { line, label: null };
  const text = tone === "bad" ? "down" : duration(largest(pair.map((link) => link["lag-ms"])));
  const pill = svg("rect", { x: -29, y: -10, width: 58, height: 20, rx: 10 });
  const attributes = { class: `label ${tone}`, transform: `translate(${label.x} ${label.y})` };
  return { line, label: svg("g", attributes, pill, svg("text", { y: 4 }, text)) };
}

/** @param {Layout} layout */
function viewBox({ centers, headroom, sideroom, frames }) {
  const [xs, ys] = [[...centers.values()].map(({ x }) => x), [...centers.values()].map(({ y }) => y)];
  const [left, right] = [Math.min(...xs), Math.max(...xs)];
  const width = Math.max(right - left + WIDTH + (frames.length ? 4 : 2) * MARGIN, MIN_CANVAS_WIDTH);
  const top = Math.min(...ys) - HEIGHT / 2 - MARGIN - headroom;
  const bottom = Math.max(...ys) + HEIGHT / 2 + (frames.length ? 2 : 1) * MARGIN;
  if (sideroom) return `${left - WIDTH / 2 - 10} ${top} ${WIDTH + sideroom + 10} ${bottom - top + (frames.length ? 8 : 0)}`;
  return `${(left + right - width) / 2} ${top} ${width} ${bottom - top}`;
}

/** @param {Status} status */
export function topology(status) {
  if (status.nodes.length === 0) return [heading("Topology")];
  const layouts = {
    "single-leader": () => (status.sharding ? columns(status) : tree(status.nodes)),
    "multi-leader": () => columns(status),
    leaderless: () => ring(status.nodes),
  };
  const layout = PHONE.matches ? stack(status) : layouts[status.mode]();
  /** @type {Map<string, Link[]>} */
  const pairs = new Map();
  for (const link of status.links) {
    const key = JSON.stringify([link.from, link.to].sort());
    pairs.set(key, [...(pairs.get(key) ?? []), link]);
  }
  const isCrowded = status.mode === "leaderless" && pairs.size > LABELED_LINES;
  const links = [...pairs.values()].map((pair) => drawLink(pair, layout, status, isCrowded));
  const nodes = status.nodes.map((node) => {
    const center = layout.centers.get(node.name);
    return center && drawNode(node, center);
  });
  const legend = [html("span.state.good", "streaming"), html("span.state.warn", "lagging or syncing"), html("span.state.bad", "down")];
  return [
    heading("Topology", links.length ? html("span.spaced", legend) : "No replication links"),
    svg(
      "svg",
      {
        class: isCrowded ? "crowded" : "",
        viewBox: viewBox(layout),
        role: "img",
        "aria-label": "Nodes and replication links, also listed in tables",
      },
      layout.frames,
      links.map(({ line }) => line),
      links.map(({ label }) => label),
      nodes,
    ),
  ];
}
