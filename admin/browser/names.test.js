// The console shows names in full, and so that a reader can tell them apart.

import assert from "node:assert/strict";
import { test } from "node:test";
import { openPage } from "./harness.js";
import { fitsEveryWidth, sees, stage } from "./stage.js";

/**
 * Checks that no character of the matching names is cut off by an element around it.
 * @param {import("playwright-core").Page} page
 * @param {string} selector
 */
async function showsInFull(page, selector) {
  await page.locator(selector).first().waitFor();
  const cut = await page.locator(selector).evaluateAll((names) => names.filter((name) => {
    const { right } = name.getBoundingClientRect();
    const containers = [name.closest(".name"), name.closest("th, button"), name.closest(".panel")];
    return containers.some((container) => container && right > container.getBoundingClientRect().right + 1);
  }).map((name) => name.textContent));
  assert.deepEqual(cut, [], selector);
}

test("names", { timeout: 240_000 }, async (t) => {
  const { url, tell } = await stage(t, "-members", "1");
  const prefix = `${"sessions".repeat(20)}/`;
  /** Each key is listed as it is stored, and as the page shows it. */
  const spaced = [
    ["a b", "a b"],
    ["a  b", '"a  b"'],
    ["a b ", '"a b "'],
    [" a b", '" a b"'],
    ["a\u00a0b", String.raw`"a\u00a0b"`],
    ['"a b "', String.raw`"\"a b \""`],
    ['"a b"', '"a b"'],
    ["<b>a</b> ", '"<b>a</b> "'],
  ];
  spaced.forEach(([key], i) => tell("put", key, `value ${i}`, "spaced"));
  for (const name of ["one", "two"]) tell("put", prefix + name, "x".repeat(5000));
  tell("heat", `${prefix}one`);
  /** Each text is stored as a key and as its value. */
  const alike = [
    ["ab", "ab"],
    ["a\u200db", String.raw`"a\u200db"`],
    ["a\u00adb", String.raw`"a\u00adb"`],
    ["a\u00a0b", String.raw`"a\u00a0b"`],
    ["ab\ufe0f", String.raw`"ab\ufe0f"`],
    ["ab\u3164", String.raw`"ab\u3164"`],
    ["ab\u{e0041}", String.raw`"ab\U000e0041"`],
    ["a\tb", String.raw`"a\tb"`],
    ["a\r\nb", String.raw`"a\r\nb"`],
    ["ab\n", String.raw`"ab\n"`],
    ["ab ", '"ab "'],
    ['"ab "', String.raw`"\"ab \""`],
  ];
  for (const [text] of alike) tell("put", text, text, "alike");
  for (const value of ["tea", "jam"]) tell("sibling", "cart", value);
  tell("put", "carton", "milk");
  tell("put", "last", "{\n  indented\n}");
  const page = await openPage(t, `${url}#key=last`, { width: 320, height: 640 });
  await sees(page, ".copies .value", /^\{\s+indented\s+\}$/);

  await t.test("long names wrap", async () => {
    await page.goto(`${url}#prefix=${prefix}`);
    await sees(page, "#journey .summary", "2 keys");
    await page.click("#usage [name=refresh]");
    for (const panel of ["#hot", "#usage .prefixes", "#usage tbody"]) await sees(page, panel, prefix);
    for (const width of [1280, 320]) {
      await page.setViewportSize({ width, height: 640 });
      for (const panel of [".keys th", "#hot", "#usage"]) await showsInFull(page, `${panel} .text`);
    }
    await page.locator("#usage [name=open]", { hasText: prefix }).click();
    await showsInFull(page, "#usage nav .text");
    await fitsEveryWidth(page);
  });

  await t.test("names that differ only in spaces are quoted, and can be typed", async () => {
    await page.goto(`${url}#group=spaced&browse=`);
    await sees(page, "#journey .summary", `${spaced.length} keys`);
    assert.ok(await page.isHidden("#journey .one-replica"), "a node with a quorum gives no warning");
    const shown = await page.locator(".keys a").allInnerTexts();
    assert.deepEqual(shown.sort(), spaced.map(([, name]) => name).sort());
    assert.equal(await page.locator(".keys b").count(), 0);
    for (const [i, [, name]] of spaced.entries()) {
      await page.fill("#journey [name=key]", name);
      await page.keyboard.press("Enter");
      await sees(page, ".copies .value", `value ${i}`);
      assert.equal(await page.innerText("#journey .subject"), `spaced › ${name}`);
    }
  });

  await t.test("invisible characters are escaped in names and values", async () => {
    await page.goto(`${url}#group=alike&browse=`);
    await sees(page, "#journey .summary", `${alike.length} keys`);
    const want = alike.map(([, shown]) => shown).sort();
    assert.deepEqual((await page.locator(".keys a").allInnerTexts()).sort(), want);
    assert.deepEqual((await page.locator(".keys td.left").allInnerTexts()).sort(), want);
    for (const [, shown] of alike) {
      await page.fill("#journey [name=key]", shown);
      await page.keyboard.press("Enter");
      await sees(page, "#journey .subject", new RegExp(`› ${RegExp.escape(shown)}$`));
      assert.equal(await page.innerText(".copies .value"), shown);
    }
  });

  await t.test("the list marks siblings", async () => {
    await page.goto(`${url}#prefix=cart`);
    await sees(page, ".keys tr:has(a :text-is('cart'))", "2 siblings");
    assert.equal(await page.locator(".keys .badge").count(), 1);
  });
});
