// Renders the replicas of one key, as a text summary and as one card per owner.

import { h } from "./dom.js";
import { bytes, dateAndTime, duration, listed, plural, text, time } from "./format.js";
import { escapeUnseen } from "./notation.js";
import { colourOf } from "./ring.js";

/** @typedef {import("./api.js").Copy} Copy */

/** The text for each state in which an owner has no value. @type {Record<string, string>} */
const lacking = { absent: "Holds nothing.", tombstone: "Holds a tombstone: the key was deleted.", expired: "Holds a value that has expired." };

/** The maximum number of siblings or vector clock entries on a card. */
const shownLines = 6;

/**
 * @param {import("./api.js").Item} item
 * @param {boolean} [multiline] says that there is space for line breaks
 */
export function valueOf({ kind, value, cut }, multiline) {
  // The node has already quoted the strings in a counter, set or map.
  const content = kind ? [h("span", { class: "muted" }, `${kind} `), h("bdi", { class: "text" }, escapeUnseen(String(value)))] : [text(value ?? "", multiline)];
  return [...content, cut && "…"];
}

/**
 * Reports whether a majority of the owners answered. Otherwise the others may hold a write that none of these has seen.
 * @param {Copy[]} copies
 */
const hasQuorum = (copies) => copies.filter((c) => !c.error).length > copies.length / 2;

/**
 * Returns the most up-to-date copy, or undefined if no owner responded.
 * @param {Copy[]} copies
 */
export const newest = (copies) => copies.find((c) => !c.error && !c.behindSince) ?? copies.find((c) => !c.error);

/**
 * Summarizes the state of all owners in a few sentences.
 * @param {Copy[]} copies
 */
export function summary(copies) {
  const names = (/** @type {Copy[]} */ some) => listed(some.map((c) => c.node));
  const [silent, answered] = [copies.filter((c) => c.error), copies.filter((c) => !c.error)];
  const behind = copies.filter((c) => c.behindSince);
  const doubt = hasQuorum(copies) ? "" : " Without a quorum of answers, the console cannot tell whether a replica is up to date.";
  const silence = silent.length > 0 ? ` ${names(silent)} could not be read.${doubt}` : "";
  if (answered.length === 0) return "No replica of this key could be read.";
  if (behind.length > 0) return `${names(behind)} ${behind.length > 1 ? "have stale replicas" : "has a stale replica"}.${silence}`;
  const { state, item } = answered[0];
  const who = answered.length === 1 ? `${answered[0].node} says that` : `${silent.length > 0 ? names(answered) : `All ${answered.length} owners`} agree:`;
  const what = item.siblings && !item.kind ? `has ${item.siblings.length} values that were written concurrently`
    : { absent: "does not exist", tombstone: "was deleted", expired: "has expired" }[state] ?? "has this value";
  return `${who} the key ${what}.${silence}`;
}

/**
 * @param {Copy} c
 * @param {number} now
 */
function standing(c, now) {
  const waits = [
    c.hints && `${listed(c.hints)} ${c.hints.length > 1 ? "keep" : "keeps"} a hint for it, and will deliver that write.`,
    c.marks && "Anti-entropy is pending for this partition.",
  ].filter(Boolean).join(" ");
  if (c.error) return h("p", { class: "standing" }, `${c.error}. ${waits}`);
  if (!c.behindSince) return waits && h("p", { class: "standing" }, waits);
  return h("p", { class: "standing" },
    h("b", null, `Stale since ${time(c.behindSince)}`), `, ${duration(Math.max(now - c.behindSince, 1) / 1000)} or longer. `,
    waits || "It catches up automatically, or sooner with kvctl repair.");
}

/** @param {Copy} c */
function holding({ state, item, error }) {
  if (error) return null;
  if (item.value === null) return h("p", { class: "value muted" }, lacking[state]);
  if (!item.siblings || item.kind) return h("p", { class: "value" }, valueOf(item, true));
  const more = item.siblings.length - shownLines;
  return h("ul", { class: "siblings", "aria-label": "Siblings" },
    item.siblings.slice(0, shownLines).map((s) => h("li", { class: "value" }, valueOf(s, true), h("small", null, s.modified && time(s.modified, true)))),
    more > 0 && h("li", { class: "muted" }, `and ${more} more`));
}

/** @param {Copy} c */
function facts({ state, item, clock, modified, expires }) {
  const ticks = clock ?? [];
  /** @type {[string, import("./dom.js").Child | import("./dom.js").Child[]][]} */
  const all = [
    ["Size", item.value !== null && bytes(item.size)],
    ["Siblings", item.siblings && `${item.siblings.length}${item.kind ? ", merged" : ""}`],
    [state === "tombstone" ? "Deleted" : "Written", modified && dateAndTime(modified)],
    [state === "expired" ? "Expired" : "Expires", expires && dateAndTime(expires)],
    ["Clock", ticks.length > 0 && [
      ...ticks.slice(0, shownLines).map((t) => h("span", { class: "tick" }, h("code", null, t.writer), ` ${time(t.time, true)}`)),
      ticks.length > shownLines && `and ${plural(ticks.length - shownLines, "more writer")}`]],
  ];
  return h("dl", null, all.map(([label, value]) => value && h("div", null, h("dt", null, label), h("dd", null, value))));
}

/**
 * @param {Copy[]} copies
 * @param {number} now
 * @param {boolean} stranded says that the node has reached no majority since it started, so no quorum can be trusted
 */
export function cards(copies, now, stranded) {
  let notStale = ["warn", "cannot tell"];
  if (stranded) notStale = ["warn", "possibly stale"];
  else if (hasQuorum(copies)) notStale = ["good", "up to date"];
  return h("ol", { class: "copies", "aria-label": "Owners" }, copies.map((c) => {
    const [tone, word] = c.error ? ["bad", c.state] : c.behindSince ? ["warn", "stale"] : notStale;
    return h("li", { "data-node": c.node, "data-tone": tone },
      h("div", { class: "head" }, h("h3", null, h("span", { class: `dot ${colourOf(c.node)}` }), c.node), h("span", { class: `badge ${tone}` }, word)),
      holding(c), facts(c), standing(c, now));
  }));
}
