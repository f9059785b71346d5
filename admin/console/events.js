// Renders the node's recent log events and its metrics.

import { find, h, show } from "./dom.js";
import { time } from "./format.js";
import { sign } from "./verdict.js";

/** @param {import("./api.js").LogEvent[]} events */
export function showEvents(events) {
  show(find("#events ol"), events.length === 0 && h("li", { class: "empty" }, "Nothing has happened since the node started."), events.map((e) =>
    h("li", { "data-tone": e.tone },
      h("time", { class: "muted", datetime: new Date(e.time).toISOString() }, time(e.time)),
      e.tone === "good" ? h("span", { class: "dot" }) : sign(e.tone),
      h("div", null,
        h("p", null, e.says, e.count > 1 && h("span", { class: "muted" }, ` ${e.count} times.`)),
        e.detail && h("p", { class: "detail muted" }, e.detail),
        e.remedy && h("p", { class: "muted" }, h("b", null, "What to do: "), e.remedy)))));
}

const details = /** @type {HTMLDetailsElement} */ (find("#metrics"));
/** @type {import("./api.js").Metric[]} */
let metrics = [];
const exactly = new Intl.NumberFormat("en", { maximumFractionDigits: 3 });

function drawMetrics() {
  show(find("#metrics tbody"), details.open && metrics.map((m) => {
    const labels = Object.entries(m.Labels ?? {}).map(([name, value]) => ` ${name}=${value}`);
    return h("tr", null, h("th", { scope: "row" }, h("code", null, m.Name, labels), h("small", null, m.Help)), h("td", null, exactly.format(m.Value)));
  }));
}

/** @param {import("./api.js").Metric[]} now */
export function showMetrics(now) {
  metrics = now;
  drawMetrics();
}

details.addEventListener("toggle", drawMetrics);
