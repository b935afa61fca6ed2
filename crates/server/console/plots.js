// Draws time series with uPlot, with marks for events; and plots each node's lag.

/** @import { LagHistory, Status } from "./status.js" */
/** @import { Mark } from "./events.js" */
import { visible, withAttributes } from "./dom.js";
import { clock, count, duration } from "./format.js";
import { Samples } from "./history.js";

const HEIGHT = 132;
const MARK_RADIUS = 7;
const FONT = "11px system-ui, sans-serif";
const COLORS = ["#3b82f6", "#e8833a", "#14a37f", "#a66bf0", "#e0569b", "#19a7c4", "#b59a12", "#8290a3"];
const DASHES = [[], [6, 3], [2, 3], [8, 3, 2, 3]];
const POWERS_OF_TWO = Array.from({ length: 50 }, (_, power) => 2 ** power);

/**
 * @typedef {object} Measure
 * @property {string} title
 * @property {number} minTop The least upper end of the axis, which keeps noise from looking like an event.
 * @property {number} [maxTop]
 * @property {(value: number | null | undefined) => string} format
 * @property {boolean} [isBinary] Its ticks are at powers of two.
 */
/** @typedef {{ label: string, values: (number | null)[], isLimit?: boolean }} Line */
/** @typedef {{ from: number, to: number, marks: Mark[] }} Frame The time axis that all plots share, in seconds. */

/** @param {string} name */
function themeColor(name) {
  return () => getComputedStyle(document.body).getPropertyValue(name);
}

/**
 * The indexes of the values between two gaps, which no line would show.
 * @param {uPlot} plot
 * @param {number} series
 */
function isolated(plot, series) {
  const values = [...plot.data[series]];
  const indexes = [...values.keys()].filter((at) => values[at] != null && values[at - 1] == null && values[at + 1] == null);
  return indexes.length ? indexes : null;
}

/**
 * Draws a numbered vertical line for each mark.
 * @param {uPlot} plot
 * @param {Mark[]} marks
 */
function drawMarks(plot, marks) {
  const { ctx, bbox } = plot;
  const [scale, ink, paper] = [devicePixelRatio, themeColor("--muted")(), themeColor("--card")()];
  ctx.save();
  Object.assign(ctx, { strokeStyle: ink, lineWidth: scale, textAlign: "center", textBaseline: "middle", font: `bold ${10 * scale}px system-ui` });
  marks.forEach(({ seconds }, at) => {
    const [x, y] = [plot.valToPos(seconds, "x", true), bbox.top - MARK_RADIUS * scale];
    if (x < bbox.left || x > bbox.left + bbox.width) return;
    ctx.setLineDash([3 * scale, 3 * scale]);
    ctx.stroke(new Path2D(`M${x} ${y}V${bbox.top + bbox.height}`));
    ctx.beginPath();
    ctx.arc(x, y, MARK_RADIUS * scale, 0, 2 * Math.PI);
    ctx.fillStyle = ink;
    ctx.fill();
    ctx.fillStyle = paper;
    ctx.fillText(String(at + 1), x, y + scale);
  });
  ctx.restore();
}

/**
 * @param {Measure} measure
 * @param {Line[]} lines
 * @param {() => Frame} frame
 * @returns {Omit<uPlot.Options, "width">}
 */
function options({ title, minTop, maxTop, format, isBinary }, lines, frame) {
  const axis = { font: FONT, stroke: themeColor("--muted"), ticks: { show: false } };
  /** @type {uPlot.Series[]} */
  const series = lines.map(({ label, isLimit }, at) => ({
    label: visible(label),
    stroke: isLimit ? themeColor("--bad") : COLORS[at % COLORS.length],
    dash: isLimit ? DASHES[1] : DASHES[Math.floor(at / COLORS.length) % DASHES.length],
    width: isLimit ? 1.5 : 2,
    points: { show: false, filter: isolated, size: 4, fill: isLimit ? themeColor("--bad") : COLORS[at % COLORS.length] },
    // Without the cursor on the plot, the legend shows the newest value.
    value: (plot, value, index, cursor) => format(cursor == null ? plot.data[index]?.at(-1) : value),
  }));
  const grid = { stroke: themeColor("--line"), width: 1 };
  return {
    height: HEIGHT,
    padding: [2 * MARK_RADIUS + 2, 24, 0, 0],
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: "time", setSeries: false, scales: ["x", null] } },
    hooks: { draw: [(plot) => drawMarks(plot, frame().marks)] },
    scales: {
      x: { range: () => [frame().from, frame().to] },
      y: { range: (_, __, top) => [0, maxTop ?? Math.max((top ?? 0) * 1.1, minTop)] },
    },
    axes: [
      { ...axis, size: 24, space: 90, grid: { show: false }, values: (_, ticks) => ticks.map(clock) },
      { ...axis, size: 66, space: 26, grid, values: (_, ticks) => ticks.map(format), ...(isBinary && { incrs: POWERS_OF_TWO }) },
    ],
    series: [{ label: title, value: (_, seconds) => (seconds == null ? "" : clock(seconds)) }, ...series],
  };
}

export class Plot {
  /** @type {uPlot | null} */
  #chart = null;
  #labels = "";
  /** @type {Frame} */
  #frame = { from: 0, to: 1, marks: [] };
  #parent;
  #measure;

  /**
   * @param {HTMLElement} parent
   * @param {Measure} measure
   */
  constructor(parent, measure) {
    this.#parent = withAttributes(parent, { role: "group", "aria-label": `Plot: ${measure.title}` });
    this.#measure = measure;
    new ResizeObserver(() => parent.clientWidth && this.#chart?.setSize({ width: parent.clientWidth, height: HEIGHT })).observe(parent);
  }

  /**
   * @param {number[]} times In seconds.
   * @param {Line[]} lines
   * @param {Frame} frame
   */
  draw(times, lines, frame) {
    this.#frame = frame;
    /** @type {uPlot.AlignedData} */
    const data = [times, ...lines.map(({ values }) => values)];
    const labels = JSON.stringify(lines.map(({ label }) => label));
    if (this.#chart && this.#labels === labels) {
      this.#chart.setData(data);
      return;
    }
    this.clear();
    this.#labels = labels;
    const width = this.#parent.clientWidth;
    this.#chart = new uPlot({ ...options(this.#measure, lines, () => this.#frame), width }, data, /** @type {HTMLElement} */ (this.#parent));
  }

  clear() {
    this.#chart?.destroy();
    this.#chart = null;
  }
}

/** The lag in time and in records. */
export class LagPlots {
  #samples = new Samples();
  #plots;

  /**
   * @param {HTMLElement} time
   * @param {HTMLElement} records
   */
  constructor(time, records) {
    this.#plots = /** @type {const} */ ([
      ["lag-ms", new Plot(time, { title: "Time", minTop: 200, format: duration })],
      ["lag-records", new Plot(records, { title: "Records", minTop: 10, format: count })],
    ]);
  }

  /** Whether to fetch the server's history. It is true once after each gap. */
  takeHistoryRequest() {
    const { needsHistory } = this.#samples;
    this.#samples.needsHistory = false;
    return needsHistory;
  }

  /** @param {Status} status */
  add(status) {
    this.#samples.add(status);
  }

  /** @param {LagHistory} history */
  addHistory(history) {
    this.#samples.addHistory(history);
  }

  /** @param {Frame} frame */
  draw(frame) {
    const { samples, names } = this.#samples.newest(frame.to - frame.from);
    if (samples.length === 0) return;
    for (const [field, plot] of this.#plots) {
      const lines = names.map(([name, label]) => ({ label, values: samples.map(({ nodes }) => nodes.get(name)?.[field] ?? null) }));
      plot.draw(samples.map(({ seconds }) => seconds), lines, frame);
    }
  }

  clear() {
    this.#samples = new Samples();
    for (const [, plot] of this.#plots) plot.clear();
  }
}
