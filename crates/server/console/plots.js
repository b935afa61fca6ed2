// Records each node's lag while the page is open, and plots it with uPlot.

/** @import { Member, Status } from "./status.js" */
import { visible } from "./dom.js";
import { count, duration } from "./format.js";

const HISTORY_SECONDS = 300;
const MIN_WINDOW_SECONDS = 30;
/** A longer pause between samples, as in a hidden tab, is drawn as a gap. */
const GAP_SECONDS = 8;
const HEIGHT = 132;
const FONT = "11px system-ui, sans-serif";
const COLORS = ["#3b82f6", "#e8833a", "#14a37f", "#a66bf0", "#e0569b", "#19a7c4", "#b59a12", "#8290a3"];
const DASHES = [[], [6, 3], [2, 3], [8, 3, 2, 3]];
const COMPACT = new Intl.NumberFormat("en-US", { notation: "compact" });
const CLOCK = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });

/**
 * @typedef {object} Measure
 * @property {"lag-ms" | "lag-records"} field
 * @property {string} title
 * @property {number} minTop The least upper end of the axis, which keeps noise from looking like lag.
 * @property {(value: number | null | undefined) => string} value
 * @property {(value: number) => string} tick
 */
/** @typedef {{ seconds: number, nodes: Map<string, Member> }} Sample */

/** @type {Measure} */
const TIME = { field: "lag-ms", title: "Time", minTop: 200, value: duration, tick: duration };
/** @type {Measure} */
const RECORDS = { field: "lag-records", title: "Records", minTop: 10, value: count, tick: COMPACT.format };

/** @param {string} name */
function themeColor(name) {
  return () => getComputedStyle(document.body).getPropertyValue(name);
}

/**
 * @param {Measure} measure
 * @param {string[]} names
 * @param {number} width
 * @returns {uPlot.Options}
 */
function options(measure, names, width) {
  const axis = { font: FONT, stroke: themeColor("--muted"), ticks: { show: false } };
  /** @type {uPlot.Series[]} */
  const series = names.map((name, at) => ({
    label: visible(name),
    stroke: COLORS[at % COLORS.length],
    dash: DASHES[Math.floor(at / COLORS.length) % DASHES.length],
    width: 2,
    points: { show: false },
    // Without the cursor on the plot, the legend shows the newest value.
    value: (plot, value, index, cursor) => measure.value(cursor == null ? plot.data[index]?.at(-1) : value),
  }));
  return {
    width,
    height: HEIGHT,
    padding: [8, 24, 0, 0],
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: "lag" } },
    scales: {
      x: { range: (_, first, last) => [Math.min(first, last - MIN_WINDOW_SECONDS), last] },
      y: { range: (_, __, top) => [0, Math.max((top ?? 0) * 1.1, measure.minTop)] },
    },
    axes: [
      { ...axis, size: 24, space: 90, grid: { show: false }, values: (_, ticks) => ticks.map((tick) => CLOCK.format(tick * 1000)) },
      { ...axis, size: 54, space: 28, grid: { stroke: themeColor("--line"), width: 1 }, values: (_, ticks) => ticks.map(measure.tick) },
    ],
    series: [{ label: measure.title, value: (_, seconds) => (seconds == null ? "" : CLOCK.format(seconds * 1000)) }, ...series],
  };
}

class Plot {
  /** @type {uPlot | null} */
  #chart = null;
  #names = "";
  #parent;
  #measure;

  /**
   * @param {HTMLElement} parent
   * @param {Measure} measure
   */
  constructor(parent, measure) {
    this.#parent = parent;
    this.#measure = measure;
    new ResizeObserver(() => this.#chart?.setSize({ width: parent.clientWidth, height: HEIGHT })).observe(parent);
  }

  /**
   * @param {Sample[]} samples
   * @param {string[]} names
   */
  draw(samples, names) {
    const values = names.map((name) => samples.map(({ nodes }) => nodes.get(name)?.[this.#measure.field] ?? null));
    /** @type {uPlot.AlignedData} */
    const data = [samples.map(({ seconds }) => seconds), ...values];
    if (this.#chart && this.#names === JSON.stringify(names)) {
      this.#chart.setData(data);
      return;
    }
    this.clear();
    this.#names = JSON.stringify(names);
    this.#chart = new uPlot(options(this.#measure, names, this.#parent.clientWidth), data, this.#parent);
  }

  clear() {
    this.#chart?.destroy();
    this.#chart = null;
  }
}

/** The lag in time and in records. */
export class LagPlots {
  /** @type {Sample[]} Oldest first. */
  #samples = [];
  #plots;

  /**
   * @param {HTMLElement} time
   * @param {HTMLElement} records
   */
  constructor(time, records) {
    this.#plots = [new Plot(time, TIME), new Plot(records, RECORDS)];
  }

  /** @param {Status} status */
  add(status) {
    const seconds = status["at-ms"] / 1000;
    // Samples from the future are dropped too, in case the server's clock was set back.
    this.#samples = this.#samples.filter((sample) => sample.seconds > seconds - HISTORY_SECONDS && sample.seconds < seconds);
    const previous = this.#samples.at(-1);
    if (previous && seconds - previous.seconds > GAP_SECONDS) this.#samples.push({ seconds: seconds - 1, nodes: new Map() });
    const nodes = new Map(status.nodes.filter((node) => node.role !== "witness").map((node) => [node.name, node]));
    this.#samples.push({ seconds, nodes });
    for (const plot of this.#plots) plot.draw(this.#samples, [...nodes.keys()]);
  }

  clear() {
    this.#samples = [];
    for (const plot of this.#plots) plot.clear();
  }
}
