// The parts that the panels for hot keys, slow calls and usage share: loading, errors, and the names of keys.

import { ask, onNewToken, Refusal, tokenFor } from "./api.js";
import { find, h, show } from "./dom.js";
import { none, text, time } from "./format.js";
import { askForKeysToken, focusJourney } from "./journey.js";

/** @typedef {import("./dom.js").Child} Child */

/** The maximum number of missing members whose reasons are shown. */
const maxReasons = 3;
/** Selects the link that the user is about to choose. On a touch screen, :hover would persist after a tap. */
const activeLink = matchMedia("(hover: hover)").matches ? "a:hover, a:focus-visible" : "a:focus-visible";

/**
 * A panel that shows one report of the cluster.
 * @template {import("./api.js").Report} R
 */
export class ReportPanel {
  /** Counts requests, so that a late response to an earlier request can be ignored. */
  #requests = 0;
  /** The token of the latest request, or undefined before the first. @type {string | null | undefined} */
  #token;
  #loading = false;
  #denied = false;
  /** When the latest request failed or returned a partial report, or undefined if it did neither. @type {number | undefined} */
  #incompleteAt;

  /**
   * @param {string} selector
   * @param {(report: R) => Child} render
   */
  constructor(selector, render) {
    this.body = find(`${selector} .body`);
    this.problems = find(`${selector} .problems`);
    this.loaded = find(`${selector} .loaded`);
    this.render = render;
    find(selector).addEventListener("click", ({ target }) => {
      if (!(target instanceof Element)) return;
      if (target.closest("a")) focusJourney();
      if (target.closest("[name=unlock]")) askForKeysToken();
    });
    onNewToken(() => this.#clear());
  }

  /** Removes the report, and discards the response to any pending request. */
  #clear() {
    this.#requests++;
    this.#token = undefined;
    show(this.problems);
    show(this.loaded);
    show(this.body, empty("Loading…"));
  }

  /** Reports whether the panel has not yet sent a request with the current token. */
  hasNewToken() {
    return this.#token !== tokenFor("keys");
  }

  /**
   * Reports whether the latest request failed or returned a partial report, at least the given time ago.
   * @param {number} milliseconds
   */
  isIncompleteFor(milliseconds) {
    return this.#incompleteAt !== undefined && performance.now() - this.#incompleteAt >= milliseconds;
  }

  /**
   * Reloads the report, unless the node would deny it again, or a link would move while the user is choosing it.
   * @param {string} path
   */
  poll(path) {
    const wait = this.#loading || this.#denied || this.body.querySelector(activeLink);
    if (!wait || this.hasNewToken()) void this.load(path);
  }

  /** @param {string} path */
  async load(path) {
    const request = ++this.#requests;
    this.#token = tokenFor("keys");
    this.#loading = true;
    /** @type {R | Refusal} */
    const result = await ask(path, "keys").catch((refusal) => refusal);
    if (request !== this.#requests) return;
    this.#loading = false;
    this.#denied = result instanceof Refusal && [401, 403].includes(result.status);
    const isIncomplete = result instanceof Refusal || isPartial(result);
    this.#incompleteAt = isIncomplete ? performance.now() : undefined;
    this.body.removeAttribute("aria-busy");
    show(this.loaded, !(result instanceof Refusal) && `As of ${time(Date.now())}.`);
    if (!(result instanceof Refusal)) {
      show(this.problems, omissions(result));
      show(this.body, this.render(result));
    } else if (this.#denied) {
      show(this.problems);
      show(this.body, h("p", { class: "empty row" }, "This report needs a token that may read keys.",
        h("button", { type: "button", name: "unlock" }, "Enter token")));
    } else {
      show(this.problems, h("p", { class: "notice bad" }, `The report could not be loaded: ${result.message}.`));
      show(this.body);
    }
  }

  showDisabled() {
    show(this.loaded);
    show(this.body, empty("This console shows no keys. The program that serves it can allow that with admin.Options.Keys."));
  }
}

/** @param {import("./api.js").Report & { coverage?: number }} report */
const isPartial = ({ missing = [], coverage = 1 }) => missing.length > 0 || coverage < 1;

/**
 * Describes what a report leaves out.
 * @param {import("./api.js").Report} report
 */
function omissions({ missing = [], restricted }) {
  const members = missing.map((m, i) => (i < maxReasons ? `${m.node} (${m.reason})` : m.node));
  return [
    missing.length > 0 && h("p", { class: "notice warn" }, `Missing from this report: ${members.join(", ")}.`),
    restricted && h("p", { class: "notice muted" }, "Only keys that your token may read are shown."),
  ];
}

/** @param {string} message */
export const empty = (message) => h("p", { class: "empty" }, message);

/**
 * Renders the key or group of a row. A key links to its journey, and a group to its keys.
 * @param {import("./api.js").Name} name
 */
export function nameOf({ kind, group = "", key = "", truncated, query }) {
  if (!kind || kind === "hidden") return h("span", { class: "muted" }, kind ? "(hidden key)" : none);
  // The byte 0xff starts every key that belongs to a group.
  if (kind === "prefix" && typeof key !== "string" && atob(key.base64) === "\xff") {
    return h("span", { class: "name" }, h("span", { class: "badge muted" }, "scan of all groups"));
  }
  const parts = [
    kind === "group" && h("span", { class: "badge muted" }, "group"),
    kind === "group key" && h("span", { class: "muted" }, text(group), " › "),
    kind === "prefix" && h("span", { class: "badge muted" }, key ? "prefix scan" : "full scan"),
    (kind !== "prefix" || key !== "") && text(kind === "group" ? group : key),
    truncated && "…",
  ];
  return query ? h("a", { class: "name", href: `#${query}` }, parts) : h("span", { class: "name" }, parts);
}

/**
 * Renders a table that scrolls. The first cell of each row is its heading.
 * @param {string} label
 * @param {string[]} titles
 * @param {(Child | Child[])[][]} rows
 */
export function table(label, titles, rows) {
  return h("div", { class: "scrolls", tabindex: 0, role: "group", "aria-label": label },
    h("table", { "aria-label": label },
      h("thead", null, h("tr", null, titles.map((title, i) => h("th", { scope: "col", class: i > 0 && "right" }, title)))),
      h("tbody", null, rows.map(([heading, ...cells]) =>
        h("tr", null, h("th", { scope: "row" }, heading), cells.map((cell) => h("td", null, cell)))))));
}
