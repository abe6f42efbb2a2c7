// The graphs of this node's last minutes. They share one cursor, so all show the numbers of the same second.

/** @import { Point } from "./api.js" */
/** @import { Content } from "./show.js" */
import {
  Cursor, age, byId, bytes, counted, dotted, element, fill, nanoseconds, picture, short, whole,
} from "./show.js";

/** As many as the node keeps. */
export const KEPT_SECONDS = 300;
/** A line is broken where the node has noted nothing for longer. */
const GAP_SECONDS = 3;

/** @typedef {(point: Point) => number | null} Measure */

/**
 * @typedef {object} Graph
 * @property {string} id
 * @property {string} title
 * @property {[tone: string, measure: Measure][]} lines The first gives the large number.
 * @property {(value: number) => string} format
 * @property {(point: Point) => Content[]} note
 * @property {(most: number) => number} [top] The end of the axis, if not the next round number.
 * @property {boolean} [isRare] It is hidden while it has only zeros.
 */

/** @type {Graph[]} */
const GRAPHS = [
  {
    id: "throughput",
    title: "Throughput",
    lines: [["first", (point) => point.commands]],
    format: (value) => `${short(value)}/s`,
    note: (point) => [`${counted(point.commands_total, "command")} in all`],
  },
  {
    id: "latency",
    title: "Latency",
    lines: [
      ["first", (point) => point.p99],
      ["second", (point) => point.p50],
    ],
    format: nanoseconds,
    note: ({ p50 }) => [
      element("span", "mark first", "99th percentile\u2003"),
      element("span", "mark second", `median ${p50 === null ? "" : nanoseconds(p50)}`),
    ],
    top: (most) => roundUp(most || 1e6),
  },
  {
    id: "errors",
    title: "Errors",
    lines: [["errors", (point) => point.errors]],
    format: (value) => `${short(value)}/s`,
    note: (point) => [`${counted(point.errors_total, "error")} in all`],
  },
  {
    id: "memory",
    title: "Memory",
    lines: [["first", (point) => point.memory]],
    format: bytes,
    note: ({ keys, memory, memory_limit: limit }) => [
      dotted(counted(keys, "key"), limit ? `${whole((100 * memory) / limit)} % of ${bytes(limit)}` : "no limit"),
    ],
    top: (most) => 2 ** Math.ceil(Math.log2(Math.max(most, 1024))),
  },
  {
    id: "hit-rate",
    title: "Hit rate",
    lines: [["first", ({ hits, misses }) => (hits + misses ? (100 * hits) / (hits + misses) : null)]],
    format: (value) => `${short(value)} %`,
    note: ({ hits, misses }) => [dotted(`${short(hits)} hits/s`, `${short(misses)} misses/s`)],
    top: () => 100,
  },
  {
    id: "connections",
    title: "Clients",
    lines: [["first", (point) => point.clients]],
    format: whole,
    note: () => ["open connections"],
  },
  {
    id: "spanning",
    title: "Transactions over several shards",
    lines: [["first", (point) => point.spanning]],
    format: (value) => `${short(value)}/s`,
    note: ({ spanning, spanning_microseconds: took, spanning_retries: retries, spanning_waits: waits }) => [
      dotted(
        spanning > 0 && `${nanoseconds((1000 * took) / spanning)} each`,
        `${short(retries)} retries/s`,
        `${short(waits)} waits/s`,
      ),
    ],
    isRare: true,
  },
  {
    id: "leases",
    title: "Reads under a lease",
    lines: [["first", ({ leased_reads: own, unleased_reads: far }) => (own + far ? (100 * own) / (own + far) : null)]],
    format: (value) => `${short(value)} %`,
    note: (point) => [dotted(`${short(point.leased_reads)} keys/s with`, `${short(point.unleased_reads)} without`)],
    top: () => 100,
    isRare: true,
  },
];

/** @type {Point[]} */
let shown = [];
const cursor = new Cursor(draw);
const cards = GRAPHS.map((graph) => {
  const [value, note, plot] = [element("span", "value"), element("p", "note"), element("div", "plot")];
  const head = element("div", "head", element("h3", "", graph.title), value);
  const card = byId("graphs").appendChild(element("section", "card", head, note, plot));
  card.id = graph.id;
  plot.tabIndex = 0;
  plot.setAttribute("role", "slider");
  plot.setAttribute("aria-label", graph.title);
  cursor.attach(plot);
  return { graph, card, value, note, plot };
});

/** @param {Point[]} points */
export function showGraphs(points) {
  shown = points;
  draw();
}

/** @param {number} most */
function roundUp(most) {
  const power = 10 ** Math.floor(Math.log10(Math.max(most, 1)));
  return power * ([1, 2, 3, 4, 5, 6, 8].find((step) => step * power >= most) ?? 10);
}

/**
 * The unbroken stretches of a line.
 * @param {Measure} measure
 * @param {number} start The second at the left edge.
 */
function stretches(measure, start) {
  /** @type {{ x: number, value: number }[][]} */
  const found = [];
  let before = -Infinity;
  for (const point of shown) {
    const value = measure(point);
    if (value === null) continue;
    if (point.at - before > GAP_SECONDS) found.push([]);
    found[found.length - 1].push({ x: point.at - start, value });
    before = point.at;
  }
  return found;
}

function draw() {
  const last = shown.at(-1);
  if (!last) return;
  // A young node's graphs fill their width, too.
  const span = Math.max(30, last.at - shown[0].at);
  const start = last.at - span;
  cursor.columns = span + 1;
  const chosen = shown.find((point) => point.at >= start + (cursor.at ?? span)) ?? last;
  const when = chosen === last ? "now" : `${last.at - chosen.at} s ago`;
  fill(byId("span"), dotted(`the last ${age(span + 1)}`, chosen !== last && `numbers of ${when}`));
  for (const { graph, card, value, note, plot } of cards) {
    const values = graph.lines.flatMap(([, measure]) => shown.map((point) => measure(point) ?? 0));
    card.hidden = Boolean(graph.isRare) && !values.some(Boolean);
    const top = (graph.top ?? roundUp)(Math.max(...values));
    /** @type {[string, string][]} */
    const paths = [["rule", `M0 0H${span}M0 50H${span}M0 100H${span}`]];
    for (const [own, measure] of graph.lines) {
      const tone = values.some(Boolean) ? own : "flat";
      for (const stretch of stretches(measure, start)) {
        const line = `M${stretch.map(({ x, value }) => `${x} ${(100 - (100 * value) / top).toFixed(1)}`).join("L")}h0`;
        paths.push([`area ${tone}`, `${line}V100H${stretch[0].x}z`], [`curve ${tone}`, line]);
      }
    }
    if (cursor.at !== null) paths.push(["cursor", `M${chosen.at - start} 0V100`]);
    const axis = [element("span", "note top", graph.format(top)), element("span", "note bottom", "0")];
    fill(plot, picture(span, 100, paths), ...axis);
    const number = graph.lines[0][1](chosen);
    fill(value, number === null ? "–" : graph.format(number));
    fill(note, ...graph.note(chosen));
    cursor.describe(plot, `${value.textContent}, ${when}`);
  }
}
