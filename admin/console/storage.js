// Renders this node's disk, memory, compaction and repair statistics.

import { bar, find, h, show } from "./dom.js";
import { bytes, count, duration, percent } from "./format.js";

/** @typedef {[label: string, value: string, colour?: string]} Fact */

/**
 * @param {string} title
 * @param {string} total
 * @param {Element | null} picture
 * @param {Fact[]} facts
 */
function part(title, total, picture, facts) {
  return h("div", { class: "part" },
    h("div", { class: "head" }, h("h3", null, title), h("span", null, total)),
    picture,
    h("dl", null, facts.map(([label, value, colour]) =>
      h("div", null, h("dt", null, colour && h("span", { class: `dot ${colour}` }), label), h("dd", null, value)))));
}

/**
 * @param {import("./past.js").Past} past
 * @param {import("./api.js").Load | null | undefined} load of this node
 */
export function showStorage(past, load) {
  const cold = past.value("cold_table_bytes");
  const used = load?.UsedBytes ?? past.value("table_bytes") - cold;
  const free = load?.FreeBytes ?? -1;
  /** @type {Fact[]} */
  const disk = [["Tables", count(past.value("tables"))], ["Write-ahead log", `${bytes(past.rate("log_written_bytes_total"))}/s`]];
  if (cold > 0) disk.push(["In the cold directory", bytes(cold)]);

  /** @type {[string, number, string][]} */
  const memory = [["Memtables", past.value("memtable_bytes"), "c0"], ["Cache", past.value("cache_bytes"), "c1"], ["Indexes", past.value("index_bytes"), "c2"]];
  const budget = past.value("memory_budget_bytes");
  const debt = past.value("compaction_debt_bytes");
  const heldUp = past.rate("log_stall_seconds_total");
  const horizon = past.value("horizon_age_seconds");
  /** @param {string} name */
  const behind = (name) => (past.value(name) > 0 ? `for ${duration(past.value(name))}` : "no");

  show(find("#storage .body"),
    part("Disk", free < 0 ? `${bytes(used)} used` : `${bytes(used)} used, ${bytes(free)} free`, free < 0 ? null : bar(used + free, [[used, "c0"]]), disk),
    part("Memory", `${bytes(memory.reduce((sum, [, n]) => sum + n, 0))} of ${bytes(budget)}`,
      bar(budget, memory.map(([, n, colour]) => [n, colour])),
      memory.map(([label, n, colour]) => [label, bytes(n), colour])),
    part("Compaction", debt > 0 ? `${bytes(debt)} pending` : "idle", null, [
      ["Rewritten", `${bytes(past.rate("compacted_bytes_total"))}/s`],
      ["Waiting", behind("compaction_age_seconds")],
      ["Write stalls", `${percent(Math.min(heldUp, 1))} of the time`],
    ]),
    part("Repair", horizon > 0 ? `replicas in sync ${duration(horizon)} ago` : "idle", null, [
      ["Hinted handoff", behind("hint_age_seconds")],
      ["Catching up", behind("catch_up_age_seconds")],
      ["Rebalancing", behind("move_age_seconds")],
    ]));
}
