// The panel for inspecting one key and browsing keys. The selection is stored in the URL as #key=NAME&group=GROUP, so
// that it can be shared. It is sent to the node undecoded, because a key may contain any bytes.

import { ask, onNewToken, Refusal, setToken } from "./api.js";
import { cards, newest, summary, valueOf } from "./copies.js";
import { find, h, show } from "./dom.js";
import { bytes, coverageNotice, listed, plural, text, time } from "./format.js";
import { notation, parameter, toParameter } from "./notation.js";
import { markKey } from "./ring.js";

/** @typedef {import("./dom.js").Child} Child */
/** @typedef {{ sentence: Child | Child[], body?: Child[], place?: import("./api.js").Place, listing?: import("./api.js").Listing }} View */

/** How many changes of a key are listed. */
const keptChanges = 8;

const form = /** @type {HTMLFormElement} */ (find("#journey .ask"));
const unlock = /** @type {HTMLFormElement} */ (find("#journey .unlock"));
const result = find("#journey .result");
const oneReplica = find("#journey .one-replica");
const more = find("#journey .more");
const input = (/** @type {string} */ name) => /** @type {HTMLInputElement} */ (form.elements.namedItem(name));

/** Whether the node allows showing values, or undefined before its first response. @type {boolean | undefined} */
let showsKeys;
/** The reason why the node denied this page access to values, or "" if it has not. */
let refused = "";
/** The versions of the key that were seen, the newest first. @type {{ time: number, copy: import("./api.js").Copy }[]} */
let changes = [];
/** Counts requests, so that a late response to an earlier request can be ignored. */
let asked = 0;
let waiting = false;
/** Whether the next state reloads the result, because of a new token or an error that may be temporary. */
let mustReload = false;
/** Whether some partitions had no quorum in the latest state. */
let lacksQuorum = false;
let showsListing = false;

const query = () => location.hash.slice(1);
/** @param {string} selection */
const selectsKey = (selection) => parameter(selection, "key") !== null;

/**
 * Renders the name of the key that a query selects, or nothing if it selects a listing.
 * @param {string} selection
 */
function keyName(selection) {
  const key = parameter(selection, "key");
  const group = parameter(selection, "group");
  if (key === null) return [];
  return [group !== null && h("span", { class: "muted" }, text(group), " › "), text(key)];
}

/**
 * Replaces the result.
 * @param {string} selection the query that the result answers
 * @param {View} view
 */
function draw(selection, { sentence, body = [], place, listing }) {
  // The link to the next keys is never replaced, so it keeps the focus until the last page.
  if (!listing?.next && more.contains(document.activeElement)) find("#journey h2").focus();
  more.hidden = !listing?.next;
  show(more, listing?.next && h("a", { href: `#${listing.next}` }, listing.unfinished ? "Continue searching" : "Next keys"));
  showsListing = listing !== undefined;
  oneReplica.hidden = !(showsListing && lacksQuorum);
  show(find("#journey .subject"), keyName(selection));
  show(find("#journey .summary"), sentence);
  show(find("#journey .body"), body);
  show(find("#journey .loading"));
  result.removeAttribute("aria-busy");
  markKey(place);
}

/**
 * @param {import("./api.js").Journey} journey
 * @returns {View}
 */
function viewOfKey({ place, copies, time: now, stranded = false }) {
  if (!copies) {
    const why = refused || "This console shows no values; the program that serves it can allow that with admin.Options.Keys.";
    return { sentence: `The key belongs to ${listed(place.owners)}. ${why}`, place };
  }
  const copy = newest(copies);
  if (copy && copy.item.version !== changes[0]?.copy.item.version) changes = [{ time: now, copy }, ...changes.slice(0, keptChanges - 1)];
  const note = h("p", { class: "note muted" }, "This view triggers no read repair. The vector clock lists each writer's latest write that the replica has seen.");
  const history = changes.length > 1 && h("div", { class: "changes" },
    h("h3", null, "Changes that this page has seen"),
    h("ol", null, changes.map(({ time: seen, copy: { item, state, modified } }) => h("li", null,
      h("time", { class: "muted" }, time(modified ?? seen)),
      item.value === null ? h("span", { class: "muted" }, state === "tombstone" ? "deleted" : state) : h("span", null, valueOf(item))))));
  const warning = stranded && h("p", { class: "notice warn" },
    "Possibly stale: this node has not reached a majority since it started. The key may have been changed or deleted since.");
  return { sentence: summary(copies), body: [warning, cards(copies, now, stranded), note, history], place };
}

/**
 * Marks a listed value as one of several. The siblings of a counter, set or map are merged, so they hide nothing.
 * @param {import("./api.js").Item} item
 */
function siblingsBadge({ siblingCount, kind }) {
  if (!siblingCount || kind) return null;
  return h("span", { class: "badge warn" }, plural(siblingCount, "sibling"));
}

/**
 * @param {string} selection
 * @param {import("./api.js").Listing} listing
 * @returns {View}
 */
function viewOfListing(selection, listing) {
  const { items, next, partial, unfinished, coverage } = listing;
  const group = parameter(selection, "group");
  const prefix = parameter(selection, "prefix");
  const isContinued = parameter(selection, "after") !== null;
  const where = [
    prefix ? [" with the prefix ", text(prefix)] : [],
    group === null ? (partial ? " that your grant may read" : []) : [" in the group ", text(group)],
  ].flat();
  const gaps = coverage < 1 && coverageNotice(coverage);
  if (items.length === 0) {
    const found = isContinued ? "Found no more keys" : "Found no keys";
    return { sentence: [found, ...where, gaps && " in the partitions that could be read", unfinished && " so far", ", reading one replica."], body: [gaps], listing };
  }
  const amount = next || isContinued || gaps ? `${items.length} of the keys` : plural(items.length, "key");
  const sentence = [amount, ...where, ", unsorted, each read from one replica. Choose one to follow it."];
  const table = h("div", { class: "scrolls" }, h("table", { class: "keys", "aria-label": "Keys" },
    h("thead", null, h("tr", null, h("th", { scope: "col" }, "Key"), h("th", { scope: "col" }, "Value"), h("th", { scope: "col", class: "right" }, "Size"))),
    h("tbody", null, items.map((item) => h("tr", null,
      h("th", { scope: "row" }, h("a", { href: `#${item.query}` },
        group === null && item.group !== undefined && h("span", { class: "muted" }, text(item.group), " › "), text(item.key ?? ""))),
      h("td", { class: "left" }, siblingsBadge(item), valueOf(item)),
      h("td", null, bytes(item.size)))))));
  return { sentence, body: [gaps, table], listing };
}

/**
 * Fetches the key or listing that a query selects.
 * @param {string} selection
 * @returns {Promise<() => View>} a function that renders the response
 */
async function read(selection) {
  const allowed = showsKeys && !refused;
  if (selectsKey(selection)) {
    const journey = await (allowed ? ask(`key?${selection}`, "keys") : ask(`place?${selection}`));
    return () => viewOfKey(journey);
  }
  if (selection && allowed) {
    const listing = await ask(`keys?${selection}`, "keys");
    return () => viewOfListing(selection, listing);
  }
  const hint = h("p", { class: "empty" }, showsKeys
    ? "Type a key to see where it lives, what each owner holds, and which replicas are stale. Or browse a prefix, a group, or all keys."
    : "Type a key to see its place on the ring, and its owners.");
  return () => ({ sentence: refused, body: [hint] });
}

async function refresh() {
  if (showsKeys === undefined) return;
  const question = ++asked;
  const selection = query();
  waiting = true;
  mustReload = false;
  try {
    const render = await read(selection);
    if (question === asked) draw(selection, render());
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    if (question !== asked) return;
    if ((error.status === 401 || error.status === 403) && showsKeys && !refused) {
      refused = error.status === 401 ? "Enter a token that may read keys and values." : `Access to keys and values was denied: ${error.message}.`;
      unlock.hidden = false;
      await refresh();
    } else {
      mustReload = error.status === 0 || error.status >= 500;
      draw(selection, { sentence: `That cannot be shown: ${error.message}.` });
    }
  } finally {
    if (question === asked) waiting = false;
  }
}

/** Dims the result until the user's request is answered. A poll calls refresh instead, so the result does not flicker. */
async function load() {
  if (showsKeys === undefined) return;
  result.setAttribute("aria-busy", "true");
  show(find("#journey .loading"), "Loading ", selectsKey(query()) ? keyName(query()) : "keys", "…");
  await refresh();
}

/**
 * Returns the text of a field that holds the given parameter.
 * @param {import("./api.js").Bytes | null} value
 */
const fieldText = (value) => (value === null ? "" : notation(value));

/** Scrolls no further than it takes to show the panel, and the beginning of its list. */
function reveal() {
  const panel = find("#journey");
  panel.scrollIntoView({ block: panel.offsetHeight < innerHeight ? "nearest" : "start" });
  panel.querySelector(".scrolls")?.scrollTo(0, 0);
}

async function follow() {
  changes = [];
  // A token that was denied access to the previous key may have access to this key.
  refused = "";
  unlock.hidden = true;
  input("key").value = fieldText(parameter(query(), "key") ?? parameter(query(), "prefix"));
  input("group").value = fieldText(parameter(query(), "group"));
  // The focused link is about to be removed, so move the focus to the heading.
  if (find("#journey .body").contains(document.activeElement)) find("#journey h2").focus();
  const selection = query();
  await load();
  // The page must not scroll for a key that the user has already left.
  if (selection && selection === query()) reveal();
}

/** @param {Record<string, string>} fields in the notation that the user types */
function go(fields) {
  const group = input("group").value;
  const next = Object.entries(group ? { ...fields, group } : fields).map(([name, typed]) => `${name}=${toParameter(typed)}`).join("&");
  if (next === query()) void load();
  else location.hash = next;
}

/**
 * Handles a new node state. It reloads the selected key, but leaves a listing unchanged so that the user can pick from
 * it.
 * @param {import("./api.js").State} state
 */
export function showJourney(state) {
  const first = showsKeys === undefined;
  showsKeys = state.showsKeys;
  input("browse").hidden = !showsKeys;
  show(find("#journey .prompt"), state.keysPrompt);
  lacksQuorum = state.status.NoQuorum > 0;
  // A listing can arrive before the state that reports the loss of the quorum. Its warning stays until it is replaced.
  if (showsListing && lacksQuorum) oneReplica.hidden = false;
  if (first) void follow();
  else if ((selectsKey(query()) || mustReload) && !waiting) void refresh();
}

/** Brings the panel into view, for a link in another panel. */
export function focusJourney() {
  find("#journey h2").focus({ preventScroll: true });
  find("#journey").scrollIntoView();
}

export function askForKeysToken() {
  unlock.hidden = false;
  find("#journey .unlock input").focus();
}

/**
 * Returns why a token cannot be used for keys, or "" if it can.
 * @param {string} token
 */
async function checkKeysToken(token) {
  try {
    await ask("top", "keys", token);
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    if (error.status === 401) return "The node does not accept that token for keys.";
    // Any other error leaves the token usable: its grant may allow only some keys, or the node may be back soon.
  }
  return "";
}

const browse = () => go(input("key").value ? { prefix: input("key").value } : { browse: "" });

form.addEventListener("submit", (event) => {
  event.preventDefault();
  if (input("key").value) go({ key: input("key").value });
  else browse();
});
input("browse").addEventListener("click", browse);
unlock.addEventListener("submit", async (event) => {
  event.preventDefault();
  const token = String(new FormData(unlock).get("token")).trim();
  const alert = find("#journey .unlock [role=alert]");
  unlock.reset();
  show(alert);
  const problem = await checkKeysToken(token);
  if (problem) {
    show(alert, problem);
    return;
  }
  setToken("keys", token);
  find("#journey h2").focus();
  void load();
});
onNewToken(() => {
  asked++; // A pending request carries the earlier token.
  waiting = false;
  mustReload = true;
  changes = [];
  refused = "";
  unlock.hidden = true;
  draw("", { sentence: "" });
});
addEventListener("hashchange", follow);
