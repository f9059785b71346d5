// The console's journey of a key: the notation, the dates, scrolling, and what it can tell about a replica.

import assert from "node:assert/strict";
import { test } from "node:test";
import { openPage } from "./harness.js";
import { fitsEveryWidth, isGreyAndReadable, sees, stage } from "./stage.js";

/** @typedef {import("playwright-core").Page} Page */

/**
 * Waits until the top of an element is in the window.
 * @param {Page} page
 * @param {string} selector
 */
function isInView(page, selector) {
  return page.waitForFunction((selector) => {
    const box = document.querySelector(selector)?.getBoundingClientRect();
    return box && document.elementFromPoint(box.left + 2, box.top + 2)?.closest(selector);
  }, selector);
}

/**
 * Returns the time that n2's card shows under a label, which must include the date.
 * @param {Page} page
 * @param {string} label
 */
async function dateOf(page, label) {
  const shown = await page.locator(`.copies [data-node=n2] dt:text-is("${label}") + dd`).innerText();
  assert.match(shown, /^\d+ \w+ \d{4}, \d\d:\d\d:\d\d$/);
  return Date.parse(shown);
}

test("the journey of a key", { timeout: 240_000 }, async (t) => {
  const { url, tell } = await stage(t);
  const began = Date.now() - 1000; // The page shows whole seconds.
  /** Each key is listed as it appears in a URL, and as the page shows it. */
  const keys = [
    ["binkey%FF%00", String.raw`"binkey\xff\x00"`],
    ["bin%0Aline", String.raw`"bin\nline"`],
    ["bin%E2%80%AE%C3%A9%22", String.raw`"bin\u202eé\""`],
    ["binkey%5Cxff%5Cx00", String.raw`binkey\xff\x00`],
    ["%22binkey%5Cxff%5Cx00%22", String.raw`"\"binkey\\xff\\x00\""`],
    ["bin%20%2B%26%3D%25", "bin +&=%"],
  ];
  for (const [key] of keys) tell("raw", key, key);
  tell("put", "", "nameless", "bin");
  for (let i = 0; i < 60; i++) tell("put", `page-${i}`, "text", "pages");
  tell("map", "profile");
  tell("expiring", "lease", "1h");
  tell("expiring", "over", "1s");
  tell("raw", "last", "written");
  const page = await openPage(t, `${url}#key=last`, { width: 320, height: 640 });

  await t.test("a link to a key scrolls to it", async () => {
    await sees(page, ".copies .value", "written");
    await isInView(page, "#journey .summary");
    await page.evaluate(() => scrollTo(0, 0));
    await page.goto(`${url}#key=lease`);
    await sees(page, ".copies .value", "brief");
    await isInView(page, "#journey .summary");
  });

  await t.test("every key that is shown can be followed", async () => {
    const followAgain = async () => {
      const typed = await page.inputValue("#journey [name=key]");
      const group = await page.inputValue("#journey [name=group]");
      // Start from another key, so that only Follow can bring the value back.
      await page.goto(`${url}#key=last`);
      await sees(page, ".copies .value", "written");
      await page.fill("#journey [name=key]", typed);
      await page.fill("#journey [name=group]", group);
      await page.click("#journey :text-is('Follow')");
    };
    for (const [key, shown] of keys) {
      await page.goto(`${url}#prefix=${key}`);
      await sees(page, "#journey .summary", `1 key with the prefix ${shown}, unsorted`);
      await page.locator(".keys").getByRole("link", { name: shown, exact: true }).click();
      await page.locator(".copies").waitFor();
      assert.equal(await page.inputValue("#journey [name=key]"), shown);
      await followAgain();
      // Each value equals its key. A value may have several lines.
      await sees(page, ".copies .value", key === "bin%0Aline" ? "bin line" : shown);
    }
    await page.goto(`${url}#group=bin&key=`);
    await sees(page, ".copies .value", "nameless");
    await followAgain();
    await sees(page, ".copies .value", "nameless");
  });

  await t.test("sets and fields are shown as they were written", async () => {
    await page.goto(`${url}#key=profile`);
    await sees(page, ".copies .value", String.raw`map {"f1": "<b>", "tags": ["<new>", "\xff"]}`);
  });

  await t.test("each owner shows when the key was written or deleted, and when it expires", async () => {
    await page.goto(`${url}#key=over`);
    await sees(page, "#journey .summary", "the key has expired");
    assert.ok(await dateOf(page, "Expired") >= await dateOf(page, "Written"));

    await page.goto(`${url}#key=lease`);
    await sees(page, ".copies .value", "brief");
    const written = await dateOf(page, "Written");
    assert.ok(began <= written && written <= Date.now());
    assert.ok(Math.abs(await dateOf(page, "Expires") - written - 3_600_000) <= 1000);
    assert.equal(await page.locator(".copies dt:text-is('Written')").count(), 3);
    await fitsEveryWidth(page);

    // The owners keep the tombstone while one of them is down.
    tell("stop", "n3");
    tell("delete", "lease");
    assert.ok(await dateOf(page, "Deleted") >= written);
  });

  await t.test("the next keys are shown from the first one", async () => {
    await page.setViewportSize({ width: 320, height: 400 });
    await page.goto(`${url}#browse=`);
    await sees(page, "#journey .summary", "25 of the keys");
    const first = await page.locator(".keys a").first().innerText();
    await page.locator(".keys a").last().scrollIntoViewIfNeeded();
    await page.click("#journey :text('Next keys')");
    await page.locator(".keys tbody tr:first-child a").filter({ hasNotText: new RegExp(`^${RegExp.escape(first)}$`) }).waitFor();
    await isInView(page, ".keys tbody tr:first-child");
  });

  await t.test("Next keys keeps the focus until the last page", async () => {
    await page.goto(`${url}#group=pages&browse=`);
    await sees(page, "#journey .summary", "25 of the keys in the group pages");
    await page.focus("#journey .more a");
    const second = await page.getAttribute("#journey .more a", "href");
    await page.keyboard.press("Enter");
    await page.locator(`#journey .more a:not([href="${second}"])`).waitFor();
    assert.equal(await page.locator(":focus").innerText(), "Next keys");
    await page.keyboard.press("Enter");
    await sees(page, "#journey .summary", "10 of the keys");
    assert.equal(await page.locator("#journey h2:focus").count(), 1);
  });

  await t.test("a result names its key, is dimmed while the next one loads, and is not replaced by a late one", async () => {
    await page.goto(`${url}#key=last`);
    await sees(page, ".copies .value", "written");
    const release = Promise.withResolvers();
    await page.route("**/api/key?key=profile", async (route) => {
      await release.promise;
      await route.continue();
    });
    const held = page.waitForRequest("**/api/key?key=profile");
    await page.goto(`${url}#key=profile`);
    await held;
    await sees(page, "#journey .loading", "Loading profile…");
    assert.equal(await page.innerText("#journey .subject"), "last");
    await isGreyAndReadable(page, "#journey .result");

    await page.goto(`${url}#group=bin&key=`);
    await sees(page, "#journey .result:not([aria-busy]) .subject", "bin › (empty)");
    // A poll would soon replace a wrong result, so every change is recorded.
    const seen = await page.evaluateHandle(() => {
      const texts = /** @type {string[]} */ ([]);
      const result = /** @type {Element} */ (document.querySelector("#journey .result"));
      new MutationObserver(() => texts.push(result.textContent)).observe(result, { subtree: true, childList: true, characterData: true });
      return texts;
    });
    const late = page.waitForResponse("**/api/key?key=profile");
    release.resolve(undefined);
    await (await late).finished();
    await page.waitForResponse(/api\/key\?group=bin/);
    assert.doesNotMatch(String(await seen.jsonValue()), /profile|tags/);
  });

  await t.test("without a quorum of answers, no replica is called up to date", async () => {
    await page.goto(`${url}#key=last`);
    await sees(page, ".copies [data-node=n1] .badge", "up to date");
    tell("stop", "n2");
    await sees(page, ".copies [data-node=n1] .badge", "cannot tell");
    await sees(page, "#journey .summary", "Without a quorum of answers, the console cannot tell");
  });

  await t.test("without a quorum, a list of keys is said to be from one replica", async () => {
    assert.ok(await page.isHidden("#journey .one-replica"));
    await page.goto(`${url}#prefix=last`);
    await sees(page, "#journey .summary", "1 key with the prefix last, unsorted, each read from one replica");
    await sees(page, "#journey .notice", /one replica.*without a quorum.*deleted keys and old values/);
    await page.goto(`${url}#prefix=unknown`);
    await sees(page, "#journey .result", /Found no keys with the prefix unknown.*one replica/);
    assert.ok(await page.isVisible("#journey .one-replica"));
    assert.doesNotMatch(await page.innerText("#journey"), /the store/);
  });
});
