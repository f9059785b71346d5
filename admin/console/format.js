// Formats numbers, times, keys and values for display.

import { h } from "./dom.js";
import { notation } from "./notation.js";

/** The placeholder for a missing number. */
export const none = "–";

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const twoDigits = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
const timeOfDay = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const day = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" });

/** @param {number} n */
export const count = (n) => (n < 100_000 ? whole : short).format(n);

/** @param {number} n */
export const figure = (n) => (n < 10 ? twoDigits.format(n) : count(n));

/**
 * @param {number} n
 * @param {string} one
 * @param {string} [many]
 */
export const plural = (n, one, many = `${one}s`) => `${count(n)} ${n === 1 ? one : many}`;

/** @param {number} share from 0 to 1 */
export const percent = (share) => `${whole.format(100 * share)} %`;

/**
 * Renders the warning that some partitions are missing from a result.
 * @param {number} coverage the share that could be read, below 1
 */
export function coverageNotice(coverage) {
  const read = Math.min(Math.round(100 * coverage), 99) / 100;
  return h("p", { class: "notice warn" }, `Only ${percent(read)} of the partitions could be read. The other ${percent(1 - read)} are missing here.`);
}

/** @param {number} n */
export function bytes(n) {
  const power = Math.min(5, Math.floor(Math.log2(Math.max(n * 1.025, 1)) / 10));
  return `${figure(n / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

/** @param {number} seconds NaN where it is not known */
export function duration(seconds) {
  if (Number.isNaN(seconds)) return none;
  if (seconds === 0) return "0";
  if (seconds < 1e-3) return `${figure(seconds * 1e6)} µs`;
  if (seconds < 1) return `${figure(seconds * 1e3)} ms`;
  if (seconds < 120) return `${figure(seconds)} s`;
  if (seconds < 7200) return `${count(seconds / 60)} min`;
  return seconds < 172_800 ? `${count(seconds / 3600)} h` : `${count(seconds / 86_400)} days`;
}

/**
 * Formats a time in the local time zone, with the date unless it is today.
 * @param {number | string} when
 * @param {boolean} [exact] adds the milliseconds
 */
export function time(when, exact) {
  const date = new Date(when);
  const text = timeOfDay.format(date) + (exact ? `.${String(date.getMilliseconds()).padStart(3, "0")}` : "");
  return date.toDateString() === new Date().toDateString() ? text : `${day.format(date)}, ${text}`;
}

/**
 * Formats a date and time in the local time zone.
 * @param {string} when
 */
export const dateAndTime = (when) => `${day.format(new Date(when))}, ${timeOfDay.format(new Date(when))}`;

/** @param {string[]} names */
export const listed = (names) => new Intl.ListFormat("en-GB").format(names);

/**
 * Renders a key or value.
 * @param {import("./api.js").Bytes} value
 * @param {boolean} [multiline] keeps line breaks and indentation, instead of escaping them
 */
export function text(value, multiline) {
  return value === "" ? h("span", { class: "muted" }, "(empty)") : h("bdi", { class: "text" }, notation(value, multiline));
}
