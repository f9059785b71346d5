// Renders the health summary at the top of the page.

import { find, h, show } from "./dom.js";
import { count, duration, figure, none, time } from "./format.js";
import { callsBetween, percentile, rateOf } from "./past.js";

/** Each severity has a symbol, so that no information is conveyed by colour alone. */
const signs = { good: "✓", busy: "↻", warn: "!", bad: "✕", paused: "‖" };

/** @param {keyof typeof signs} tone */
export const sign = (tone) => h("span", { class: `sign ${tone}`, "aria-hidden": "true" }, signs[tone]);

let titleCluster = "kvstore";

/** @param {keyof typeof signs} tone */
function showTitle(tone) {
  // A hidden tab does not poll, so it cannot tell how the cluster is.
  document.title = `${signs[document.hidden ? "paused" : tone]} ${titleCluster} · console`;
}

document.addEventListener("visibilitychange", () => {
  if (document.hidden) showTitle("paused");
});

/**
 * @param {{ tone: keyof typeof signs, says: string, remedy: string }[]} findings the worst first
 * @param {string} [cluster]
 */
export function showFindings([first, ...others], cluster = "kvstore") {
  titleCluster = cluster;
  showTitle(first.tone);
  find("#verdict").dataset.tone = first.tone;
  show(find("#verdict .findings"),
    sign(first.tone),
    h("h1", null, first.says),
    h("p", { class: "remedy" }, first.remedy),
    others.length > 0 && h("ul", null, others.map((f) =>
      h("li", null, sign(f.tone), h("span", null, h("strong", null, f.says), " ", h("span", { class: "muted" }, f.remedy))))));
}

/**
 * @param {import("./api.js").Status} status
 * @param {import("./past.js").Past} past
 * @param {number} now the node's time
 */
export function showFigures(status, past, now) {
  const members = status.Members ?? [];
  const calls = callsBetween(...past.recent());
  const figures = [
    ["Members answering", `${members.filter((m) => !m.Silent).length} of ${members.length}`],
    ["Keys, estimated", count(status.EstimatedKeys)],
    [`Calls/s at ${status.NodeID}`, past.samples.length > 1 ? figure(rateOf(calls)) : none],
    ["p99 latency", duration(percentile(calls, 0.99))],
  ];
  if (status.Archive?.Enabled) {
    const until = Date.parse(status.Archive.RestorableUntil);
    const age = duration(Math.max(1, Math.round((now - until) / 1000)));
    figures.push(until > 0 ? [`Archive restorable until ${time(until)}`, `${age} ago`] : ["Archive not restorable yet", none]);
  }
  show(find("#verdict .figures"), figures.map(([label, value]) =>
    h("div", null, h("dt", { class: "label" }, label), h("dd", { class: "figure" }, value))));
}
