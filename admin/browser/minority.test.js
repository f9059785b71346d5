// Browsing keys while most members are down.

import assert from "node:assert/strict";
import { test } from "node:test";
import { openPage } from "./harness.js";
import { sees, stage } from "./stage.js";

test("three of five members are down", { timeout: 240_000 }, async (t) => {
  const { url, tell } = await stage(t, "-members", "5", "-idle");
  const keys = Array.from({ length: 130 }, (_, i) => `key-${i}`);
  for (const key of [...keys, "last"]) tell("raw", key, "stored");
  const page = await openPage(t, `${url}#key=last`, { allow: /status of 503/ });
  await sees(page, ".copies .value", "stored");

  /** @type {string[]} */
  const readable = [];
  for (const key of keys) {
    /** @type {import("../console/api.js").Journey} */
    const { place } = await (await fetch(`${url}api/place?key=${key}`)).json();
    if (place.owners.includes("n1") || place.owners.includes("n2")) readable.push(key);
  }
  assert.ok(readable.length < keys.length);

  async function listsReadableKeys() {
    const listed = [];
    /** @type {string | null} */
    let next = "#prefix=key-";
    while (next) {
      await page.goto(url + next);
      // The previous keys remain until the link to these ones has been replaced.
      await page.locator(`#journey .more a[href="${next}"]`).waitFor({ state: "detached" });
      await sees(page, "#journey .body .notice", /Only \d+ % of the partitions could be read. The other \d+ % are missing/);
      listed.push(...await page.locator(".keys a").allInnerTexts());
      next = await page.isVisible("#journey .more") ? await page.getAttribute("#journey .more a", "href") : null;
    }
    assert.deepEqual(listed.sort(), readable.sort());
  }

  await t.test("the list has the keys that can be read, and says how much is missing", async () => {
    for (const id of ["n3", "n4", "n5"]) tell("stop", id);
    await sees(page, "#verdict .figures", "2 of 5");
    await listsReadableKeys();
    await page.goto(`${url}#prefix=unknown`);
    await sees(page, "#journey .summary", "Found no keys with the prefix unknown in the partitions that could be read");
  });

  await t.test("after a restart, a listed key can be followed, and is possibly stale", async () => {
    tell("stop", "n1");
    tell("start", "n1");
    await page.goto(`${url}#key=${readable[0]}`);
    await sees(page, "#journey .body .notice", "Possibly stale");
    await listsReadableKeys();
    await page.goto(`${url}#prefix=${readable[0]}`);
    await page.locator(".keys").getByRole("link", { name: readable[0], exact: true }).click();
    await sees(page, ".copies .value", "stored");
    await sees(page, ".copies .badge", "possibly stale");
    assert.equal(await page.locator(".copies .badge.good").count(), 0);
  });
});
