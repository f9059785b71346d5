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

/**
 * @param {Page} page
 * @param {number[]} [widths]
 */
export async function fitsEveryWidth(page, widths = [320, 390, 768, 1920, 1280]) {
  for (const width of widths) {
    await page.setViewportSize({ width, height: 900 });
    const tooWide = await page.evaluate(() => [document.documentElement, ...document.querySelectorAll(".panel, .scrolls, button:not(nav *)")]
      .filter((e) => e.scrollWidth > e.clientWidth + 1).map((e) => e.closest("[id]")?.id ?? "the page"));
    assert.deepEqual(tooWide, [], `at ${width} px`);
  }
}

/**
 * Checks that the matching elements are grey, and that their text has the contrast of 4.5 that WCAG asks for.
 * @param {Page} page
 * @param {string} selector
 */
export async function isGreyAndReadable(page, selector) {
  const problems = await page.locator(selector).evaluateAll((elements) => {
    /** @param {string} colour as in "rgb(1, 2, 3)" */
    function luminanceInGrey(colour) {
      const [red, green, blue] = (colour.match(/\d+/g) ?? []).map(Number);
      const grey = (0.2126 * red + 0.7152 * green + 0.0722 * blue) / 255;
      return ((grey + 0.055) / 1.055) ** 2.4;
    }
    if (elements.length === 0) return ["nothing matches"];
    return elements.flatMap((element) => {
      const { filter, opacity, backgroundColor } = getComputedStyle(element);
      if (filter !== "grayscale(1)" || opacity !== "1") return [`${element.id} has the filter ${filter} and the opacity ${opacity}`];
      const background = luminanceInGrey(backgroundColor) + 0.05;
      return [...element.querySelectorAll("h2, h3, p, a, th, td, dt, dd, small, .badge")].filter((child) => {
        const text = luminanceInGrey(getComputedStyle(child).color) + 0.05;
        return Math.max(text / background, background / text) < 4.5;
      }).map((child) => `${child.textContent} has too little contrast`);
    });
  });
  assert.deepEqual(problems, []);
}

/** @type {import("../console/api.js").Usage} */
export const noUsage = { exact: true, coverage: 1, total: { keys: 0, bytes: 0 }, other: { keys: 0, bytes: 0 }, prefixes: [], largest: [] };
