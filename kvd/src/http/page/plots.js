// Plots throughput and latency from the differences between successive samples.

import { byId, html, svg } from "./dom.js";
import { UNKNOWN, microseconds, rate } from "./format.js";

/**
 * Commands per second in each latency bucket. Bucket n ends at 2^n microseconds.
 * @typedef {NonNullable<Member["commands"]>} Rates
 * @typedef {{ label: string, style: string, value: (rates: Rates) => number | null }} Series
 */

const WINDOW_MS = 60_000;
const MARGIN = { left: 50, right: 4, top: 8, bottom: 20 };
const KINDS = /** @type {const} */ (["read", "write", "other"]);

/** @type {Series[]} */
const THROUGHPUT = KINDS.map((kind) => ({ label: kind, style: kind, value: (r) => sum(r[kind]) }));

/** @type {Series[]} */
const LATENCY = [
  { label: "read p50", style: "read median", value: (rates) => quantile(rates.read, 0.5) },
  { label: "read p99", style: "read", value: (rates) => quantile(rates.read, 0.99) },
  { label: "write p50", style: "write median", value: (rates) => quantile(rates.write, 0.5) },
  { label: "write p99", style: "write", value: (rates) => quantile(rates.write, 0.99) },
];

/** @type {{ time: number, rates: Rates | null }[]} */
let samples = [];
/** @type {Member[]} */
let previous = [];

/**
 * Adds a sample and redraws. Without members, it leaves a gap.
 * @param {Member[]} members
 */
export function addSample(members) {
  const time = performance.now();
  samples = samples.filter((sample) => time - sample.time <= WINDOW_MS);
  samples.push({ time, rates: ratesBetween(previous, members) });
  previous = members;
  draw(byId("throughput"), THROUGHPUT, rate);
  draw(byId("latency"), LATENCY, microseconds);
}

/**
 * @param {Member[]} before
 * @param {Member[]} after
 */
function ratesBetween(before, after) {
  /** @type {Rates | null} */
  let rates = null;
  for (const now of after) {
    const then = before.find((member) => member.id === now.id);
    const seconds = ((now.uptime_ms ?? 0) - (then?.uptime_ms ?? 0)) / 1000;
    if (!now.commands || !then?.commands || seconds <= 0) continue;
    rates ??= { read: [], write: [], other: [] };
    for (const kind of KINDS) {
      for (const [n, count] of now.commands[kind].entries()) {
        // CONFIG RESETSTAT makes counts fall.
        const added = Math.max(0, count - then.commands[kind][n]);
        rates[kind][n] = (rates[kind][n] ?? 0) + added / seconds;
      }
    }
  }
  return rates;
}

/** @param {number[]} numbers */
function sum(numbers) {
  return numbers.reduce((a, b) => a + b, 0);
}

/**
 * Interpolates within a bucket, as Prometheus does.
 * @param {number[]} buckets
 * @param {number} share
 */
function quantile(buckets, share) {
  let rank = sum(buckets) * share;
  for (const [n, count] of buckets.entries()) {
    if (rank < count) return 2 ** (n - 1) * (1 + rank / count);
    rank -= count;
  }
  return null;
}

/**
 * The next round number whose half is round too.
 * @param {number} value
 */
function axisMaximum(value) {
  const step = 2 * 10 ** Math.floor(Math.log10(value / 2));
  return Math.ceil(value / step) * step;
}

/**
 * @param {HTMLElement} figure
 * @param {Series[]} series
 * @param {(value: number) => string} format
 */
function draw(figure, series, format) {
  const canvas = svg("svg", { role: "img", "aria-label": `${figure.id} in the last minute` });
  const legend = html("figcaption", {});
  figure.replaceChildren(canvas, legend);
  const { left, top } = MARGIN;
  const [right, bottom] = [canvas.clientWidth - MARGIN.right, canvas.clientHeight - MARGIN.bottom];
  const lines = series.map(({ value }) => samples.map(({ rates }) => rates && value(rates)));
  const maximum = axisMaximum(Math.max(10, ...lines.flat().map((value) => value ?? 0)));
  const now = samples[samples.length - 1].time;
  const xs = samples.map(({ time }) => right - ((right - left) * (now - time)) / WINDOW_MS);
  const y = (/** @type {number} */ value) => bottom - ((bottom - top) * value) / maximum;
  for (const tick of [0, maximum / 2, maximum]) {
    canvas.append(
      svg("line", { x1: left, x2: right, y1: y(tick), y2: y(tick) }),
      svg("text", { x: left - 6, y: y(tick) + 4, "text-anchor": "end" }, tick ? format(tick) : "0"),
    );
  }
  canvas.append(
    svg("text", { x: left, y: bottom + 16 }, "1 min ago"),
    svg("text", { x: right, y: bottom + 16, "text-anchor": "end" }, "now"),
  );
  for (const [index, { label, style }] of series.entries()) {
    const values = lines[index];
    // The segment of length zero makes an isolated sample visible.
    const steps = values.map((value, n) =>
      value === null ? "" : `${n > 0 && values[n - 1] !== null ? "L" : "M"}${xs[n]} ${y(value)}h0`,
    );
    canvas.append(svg("path", { class: style, d: steps.join("") }));
    const last = values[values.length - 1];
    const current = html("b", {}, last === null ? UNKNOWN : format(last));
    legend.append(html("span", { class: style }, `${label} `, current));
  }
}
