// Renders keys and bytes by prefix, and the largest keys and groups. Sampling takes each member about a second, so the
// report is loaded once, and again only when the user asks, or if it failed or was partial.

import { onNewToken } from "./api.js";
import { bar, find, h, show } from "./dom.js";
import { bytes, count, coverageNotice, percent, plural, text } from "./format.js";
import { empty, nameOf, ReportPanel, table } from "./report.js";

/** @typedef {import("./api.js").PrefixUsage} PrefixUsage */

const maxLargest = 20;
/** How many polls of the state pass before a failed or partial report is loaded again. */
const pollsPerRetry = 5;

/** The prefixes that the user has opened, outermost first. @type {PrefixUsage[]} */
let path = [];
/** The prefixes that are shown as bars. @type {PrefixUsage[]} */
let shown = [];

/**
 * @param {import("./dom.js").Child[]} label
 * @param {import("./api.js").Size} size
 * @param {number} totalBytes
 * @param {number} [index] the position in shown, if the bar can be opened
 */
function usageBar(label, size, totalBytes, index) {
  const share = size.bytes / Math.max(totalBytes, 1);
  const content = [
    h("span", { class: "name" }, label),
    h("b", null, bytes(size.bytes)),
    bar(1, [[share, index === undefined ? "c7" : "c0"]]),
    h("small", null, `${plural(size.keys, "key")} · ${share < 0.01 ? "< 1 %" : percent(share)}`),
  ];
  return h("li", null, index === undefined ? h("div", null, content) : h("button", { type: "button", name: "open", value: index }, content));
}

/** @param {PrefixUsage} row */
function labelOf({ prefix, truncated, query }) {
  if (query || truncated) return [text(prefix), truncated && "…"];
  return prefix ? ["Directly under ", text(prefix)] : ["Without a prefix"];
}

/** @param {import("./api.js").Usage} report */
function usage({ exact, coverage, total, other, prefixes, largest }) {
  shown = prefixes;
  if (coverage === 0) return h("p", { class: "notice bad" }, "No partition could be read, so the usage is unknown.");
  const partial = coverage < 1 && coverageNotice(coverage);
  if (total.keys === 0 && largest.length === 0) {
    if (partial) return h("div", null, partial, empty("No keys were found in those partitions."));
    return empty(exact ? "There are no keys here." : "The sample contains no keys here.");
  }
  return h("div", null,
    partial,
    h("p", { class: "total row" },
      h("span", { class: "figure" }, bytes(total.bytes)),
      h("span", { class: "muted" }, `in ${plural(total.keys, "key")}`),
      !exact && h("span", { class: "badge busy" }, "estimate"),
      h("a", { href: `#${path.at(-1)?.query ?? "browse="}` }, "Browse these keys")),
    h("div", { class: "columns" },
      h("ul", { class: "prefixes scrolls", "aria-label": "Prefixes" },
        prefixes.map((row, i) => usageBar(labelOf(row), row, total.bytes, row.query ? i : undefined)),
        other.keys > 0 && usageBar(["Other prefixes"], other, total.bytes)),
      largest.length > 0 && table("Largest keys and groups", ["Largest keys and groups", "Keys", "Size"],
        largest.slice(0, maxLargest).map((row) => [nameOf(row), count(row.keys), bytes(row.bytes)]))),
    h("p", { class: "note muted" }, "Sizes count live keys and values once, before compression and replication.",
      !exact && [" They are estimated from a sample, which can miss a large key. For a full count, run ", h("code", null, "kvctl usage --exact"), "."]));
}

const panel = new ReportPanel("#usage", usage);

const request = () => `usage?${path.at(-1)?.query ?? ""}`;

function load() {
  const labels = ["All keys", ...path.map((row) => text(row.prefix))];
  show(find("#usage nav"), labels.map((label, depth) =>
    h("button", { type: "button", name: "back", value: depth, "aria-current": depth === path.length && "location" }, label)));
  panel.body.setAttribute("aria-busy", "true");
  void panel.load(request());
}

/** @param {import("./api.js").State} state */
export function showUsage({ showsKeys, pace }) {
  find("#usage [name=refresh]").hidden = !showsKeys;
  if (!showsKeys) panel.showDisabled();
  else if (panel.hasNewToken()) load();
  else if (panel.isIncompleteFor(pollsPerRetry * pace)) panel.poll(request());
}

onNewToken(() => {
  path = [];
  show(find("#usage nav"));
});
find("#usage").addEventListener("click", ({ target }) => {
  const button = target instanceof Element ? target.closest("button") : null;
  const loading = panel.body.hasAttribute("aria-busy");
  if (button?.name === "back") {
    path = path.slice(0, Number(button.value));
    load();
  } else if (button?.name === "refresh" && !loading) {
    load();
  } else if (button?.name === "open" && !loading) {
    path.push(shown[Number(button.value)]);
    load();
    // The focused bar is about to be replaced.
    find("#usage [aria-current]").focus();
  }
});
