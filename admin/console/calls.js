// Rates and latencies of the calls that this node coordinates.

import { find, h, show, svg } from "./dom.js";
import { duration, figure, none } from "./format.js";
import { callsBetween, percentile, rateOf, recently } from "./past.js";

/** @typedef {import("./past.js").Calls} Calls */
/** @typedef {{ name: string, colour: string, of: (calls: Calls[]) => number }} Line */

/** @param {Calls} c */
const reads = (c) => /^(get|scan)/.test(c.call);

/** @type {Line[]} */
const rates = [
  { name: "reads", colour: "c0", of: (calls) => rateOf(calls.filter(reads)) },
  { name: "writes", colour: "c1", of: (calls) => rateOf(calls.filter((c) => !reads(c))) },
];
/** @type {Line[]} */
const latencies = [
  { name: "median", colour: "c3", of: (calls) => percentile(calls, 0.5) },
  { name: "p99", colour: "c2", of: (calls) => percentile(calls, 0.99) },
];

/**
 * Rounds n up to a round number for the top of a chart's axis.
 * @param {number} n
 */
function ceiling(n) {
  const power = 10 ** Math.floor(Math.log10(n));
  return power * ([1, 1.5, 2, 3, 4, 6, 8].find((step) => step * power >= n) ?? 10);
}

/**
 * @param {string} title
 * @param {Line[]} lines
 * @param {{ time: number, calls: Calls[] }[]} steps
 * @param {(n: number) => string} format
 * @param {number} least the minimum value for the top of the axis
 */
function chart(title, lines, steps, format, least) {
  const values = lines.map((line) => steps.map((step) => line.of(step.calls)));
  const top = ceiling(Math.max(least, ...values.flat().filter(Number.isFinite)));
  const end = steps.at(-1)?.time ?? 0;
  const span = Math.max(20_000, end - (steps[0]?.time ?? 0));
  const paths = lines.map((line, n) => {
    const d = values[n].map((value, i) => {
      if (Number.isNaN(value)) return "";
      const at = `${(100 - (100 * (end - steps[i].time)) / span).toFixed(2)},${(100 - (100 * value) / top).toFixed(2)}`;
      return Number.isFinite(values[n][i - 1]) ? `L${at}` : `M${at}h0`;
    });
    return svg("path", { class: line.colour, d: d.join("") });
  });
  return h("figure", { class: "chart" },
    h("figcaption", null, h("h3", null, title), lines.map((line, n) =>
      h("span", null, h("span", { class: `dot ${line.colour}` }), `${line.name} `, h("b", null, steps.length > 0 ? format(values[n][steps.length - 1]) : none)))),
    h("div", { "aria-hidden": "true" },
      h("div", { class: "axis" }, format(top)),
      svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, svg("path", { class: "grid", d: "M0,0H100M0,50H100M0,100H100" }), paths),
      h("div", { class: "axis" }, h("span", null, `${duration(span / 1000)} ago`), h("span", null, "now"))));
}

/** @param {Calls[]} calls */
function table(calls) {
  if (calls.length === 0) return h("p", { class: "empty" }, "This node has had no calls yet. The table of members shows the load of the others.");
  return h("table", { "aria-label": "Calls by kind and level" },
    h("thead", null, h("tr", null, ["Call", "Level", "Calls/s", "Median", "p90", "p99"].map((title, i) =>
      h("th", { scope: "col", class: i > 1 && "right" }, title)))),
    h("tbody", null, calls.map((c) => h("tr", { class: c.calls === 0 && "muted" },
      h("th", { scope: "row" }, c.call.replace("_", " ")),
      h("td", { class: "left" }, c.level.replace("_", " ")),
      h("td", null, figure(c.rate)),
      [0.5, 0.9, 0.99].map((share) => h("td", null, duration(percentile([c], share))))))));
}

/** @param {import("./past.js").Past} past */
export function showCalls(past) {
  const steps = past.samples.slice(1).map((now, i) => ({ time: now.time, calls: callsBetween(past.samples[i], now) }));
  const failures = past.rate("read_failures_total") + past.rate("write_failures_total");
  show(find("#calls .body"),
    h("div", { class: "charts" }, chart("Calls per second", rates, steps, figure, 10), chart("Latency", latencies, steps, duration, 1e-4)),
    table(callsBetween(...past.recent())),
    h("p", { class: `note ${failures > 0 ? "bad" : "muted"}` },
      `In the last ${recently / 1000} s `, failures > 0 ? `calls have failed for ${figure(failures)} keys a second.` : "no call has failed."));
}
