// Renders the cluster's hot keys and slow calls.

import { h } from "./dom.js";
import { duration, figure, plural, time } from "./format.js";
import { empty, nameOf, ReportPanel, table } from "./report.js";

/** These limit the rows, because each link is a stop for the Tab key. */
const maxHotKeys = 20, maxSlowCalls = 50;

/** @param {import("./api.js").HotKeys} report */
function hotKeys({ rows }) {
  if (rows.length === 0) return empty("No key or group has been busy in the last minute.");
  return table("Busiest keys and groups", ["Key or group", "Reads/s", "Writes/s"],
    rows.slice(0, maxHotKeys).map((row) => [nameOf(row), figure(row.reads_per_second), figure(row.writes_per_second)]));
}

/** @param {import("./api.js").SlowCall} call */
function slowCall(call) {
  const batch = call.keys && call.keys > 1 ? ` of ${plural(call.keys, "key")}` : "";
  return [
    [
      h("div", { class: "call" }, h("span", null, call.call.replaceAll("_", " "), batch), call.kind && nameOf(call)),
      h("small", null, `${time(call.time)} at ${call.node}`, call.waited_for && [" · waited for ", h("b", null, call.waited_for)]),
      call.error && h("small", { class: "bad" }, `Failed: ${call.error}`),
    ],
    duration(call.seconds),
  ];
}

/**
 * Keeps only the first of the fast failures that differ in nothing but their key and time.
 * @param {import("./api.js").SlowCall[]} calls
 */
function withoutRepeatedFailures(calls) {
  const seen = new Set();
  return calls.filter((call) => {
    if (call.seconds > 0.1) return true;
    const group = JSON.stringify([call.node, call.call, call.waited_for, call.error]);
    const isFirst = !seen.has(group);
    seen.add(group);
    return isFirst;
  });
}

/** @param {import("./api.js").SlowCalls} report */
function slowCalls({ rows }) {
  if (rows.length === 0) return empty("No recent call has failed or taken more than 100 ms.");
  const newest = withoutRepeatedFailures(rows.toSorted((a, b) => Date.parse(b.time) - Date.parse(a.time))).slice(0, maxSlowCalls);
  return h("div", null,
    table("Slow and failed calls", ["Call", "Duration"], newest.map(slowCall)),
    rows.length > newest.length && h("p", { class: "note muted" }, `These are the newest ${newest.length} of ${rows.length} calls, without repeated failures. See kvctl slow for more.`));
}

const hot = new ReportPanel("#hot", hotKeys);
const slow = new ReportPanel("#slow", slowCalls);

/** @param {import("./api.js").State} state */
export function showActivity({ showsKeys }) {
  if (showsKeys) hot.poll("top");
  else hot.showDisabled();
  slow.poll("slow");
}
