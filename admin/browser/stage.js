// Starts the cluster of ../testdata/stage, and checks what its console shows.

import assert from "node:assert/strict";
import { start } from "./harness.js";

/** @typedef {import("node:test").TestContext} TestContext */
/** @typedef {import("playwright-core").Page} Page */

/**
 * @param {TestContext} t
 * @param {...string} flags
 */
export async function stage(t, ...flags) {
  const { match, child, stop } = await start(t, process.env.STAGE, flags, /(http:\S+\/console\/)\n/);
  const tell = (/** @type {string[]} */ ...words) => child.stdin.write(`${JSON.stringify(words)}\n`);
  return { url: match[1], tell, stop };
}

/**
 * Waits until an element has a text.
 * @param {Page} page
 * @param {string} selector
 * @param {RegExp | string} hasText
 */
export async function sees(page, selector, hasText) {
  try {
    await page.locator(selector, { hasText }).first().waitFor();
  } catch (cause) {
    throw new Error(`${selector} does not have ${hasText}; the page says:\n${await page.innerText("main")}`, { cause });
  }
}

/** @param {Page} page */
export async function fitsEveryWidth(page) {
  for (const width of [320, 390, 768, 1920, 1280]) {
    await page.setViewportSize({ width, height: 900 });
    const tooWide = await page.evaluate(() => [document.documentElement, ...document.querySelectorAll(".panel, .scrolls, button:not(nav *)")]
      .filter((e) => e.scrollWidth > e.clientWidth + 1).map((e) => e.closest("[id]")?.id ?? "the page"));
    assert.deepEqual(tooWide, [], `at ${width} px`);
  }
}

/** @type {import("../console/api.js").Usage} */
export const noUsage = { exact: true, coverage: 1, total: { keys: 0, bytes: 0 }, other: { keys: 0, bytes: 0 }, prefixes: [], largest: [] };
