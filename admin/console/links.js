// Renders the connectivity between members, aggregated by pair of zones. A member without a zone is listed by itself.

import { find, h, show } from "./dom.js";
import { bytes, duration, none } from "./format.js";

/** @typedef {import("./api.js").Link} Link */

/** @param {Link[]} links */
const countDown = (links) => links.filter((l) => !l.Up).length;

/** @param {import("./api.js").Status} status */
export function showLinks(status) {
  const sites = new Map((status.Members ?? []).map((m) => [m.ID, [m.DataCenter, m.Zone].filter(Boolean).join(", ") || m.ID]));
  /** @type {Map<string, Link[]>} */
  const pairs = new Map();
  for (const link of status.Links ?? []) {
    const name = `${sites.get(link.From)} → ${sites.get(link.To)}`;
    if (!pairs.has(name)) pairs.set(name, []);
    pairs.get(name)?.push(link);
  }
  find("#links").hidden = pairs.size === 0;
  show(find("#links tbody"), [...pairs].sort(([, a], [, b]) => countDown(b) - countDown(a)).map(([name, links]) => {
    const down = countDown(links);
    const trip = links.reduce((longest, l) => (l.Up ? Math.max(longest, l.RoundTrip) : longest), 0);
    const state = down === 0 ? "up" : down === links.length ? "down" : `${down} of ${links.length} down`;
    return h("tr", null,
      h("th", { scope: "row" }, name),
      h("td", { class: "left" }, h("span", { class: `badge ${down ? "bad" : "good"}` }, state)),
      h("td", null, trip > 0 ? duration(trip / 1e9) : none),
      h("td", null, bytes(links.reduce((sum, l) => sum + l.SentBytes + l.ReceivedBytes, 0))));
  }));
}
