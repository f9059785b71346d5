// What the console says when its data is partial, old or missing.

import assert from "node:assert/strict";
import { test } from "node:test";
import { openPage } from "./harness.js";
import { isGreyAndReadable, noUsage, sees, stage } from "./stage.js";

/** @typedef {{ status?: number, json: object }} Answer */

test("partial, old and missing data", { timeout: 240_000 }, async (t) => {
  const { url } = await stage(t, "-members", "1");
  /** @type {import("../console/api.js").State} */
  const lone = { ...await (await fetch(`${url}api/state`)).json(), pace: 200 };
  lone.verdict = [{ tone: "good", says: "All is well.", remedy: "" }];
  const member = lone.status.Members?.[0];
  const pair = { ...lone, members: [...lone.members, ...lone.members], status: { ...lone.status, Members: [member, { ...member, ID: "n2", Self: false }] } };

  /** The answers of the node, by the last part of their paths. A request without one fails. @type {Record<string, Answer | undefined>} */
  const answers = { state: { json: lone }, usage: { json: { ...noUsage, coverage: 0 } } };
  const requests = { state: 0, usage: 0 };
  const page = await openPage(t, url, {
    allow: /status of 50[23]|ERR_FAILED/,
    prepare: (page) => page.route(/\/api\/(state|usage)/, (route) => {
      const name = route.request().url().includes("/api/state") ? "state" : "usage";
      requests[name]++;
      const answer = answers[name];
      return answer ? route.fulfill(answer) : route.abort();
    }),
  });

  await t.test("usage is loaded again until it is complete", async () => {
    await sees(page, "#usage", "No partition could be read");
    assert.doesNotMatch(await page.innerText("#usage"), /no keys/i);
    answers.usage = { status: 503, json: { message: "not ready" } };
    await sees(page, "#usage", "could not be loaded: not ready");
    answers.usage = { json: { ...noUsage, coverage: 0.5 } };
    await sees(page, "#usage", /Only 50 %.*No keys were found in those partitions/);
    answers.usage = { json: { ...noUsage, missing: [{ node: "n2", reason: "no answer" }] } };
    await sees(page, "#usage", "Missing from this report: n2");
    answers.usage = { json: { ...noUsage, total: { keys: 7, bytes: 70 } } };
    await sees(page, "#usage", "in 7 keys");

    const before = { ...requests };
    while (requests.state < before.state + 10) await page.waitForResponse(/api\/state/);
    assert.equal(requests.usage, before.usage, "a complete report is not loaded again");
  });

  await t.test("reports show their time", async () => {
    for (const panel of ["#hot", "#slow", "#usage"]) await sees(page, panel, /As of .*\d\d:\d\d:\d\d/);
  });

  await t.test("a paused page shows its time, grey panels and no green verdict", async () => {
    await page.click("#pause");
    await sees(page, "#verdict h1", /^Paused\. What you see is from .*\d\d:\d\d:\d\d/);
    assert.equal(await page.locator("#verdict .good").count(), 0);
    assert.doesNotMatch(await page.title(), /✓/);
    for (const colorScheme of /** @type {const} */ (["dark", "light"])) {
      await page.emulateMedia({ colorScheme });
      await isGreyAndReadable(page, "#panels > .panel:visible");
    }
    await page.click("#pause");
    await sees(page, "#verdict h1", "All is well");
    assert.equal(await page.locator("#events").evaluate((panel) => getComputedStyle(panel).filter), "none");
  });

  await t.test("a hidden tab shows no tick", async () => {
    /** @param {boolean} value */
    const setHidden = (value) => page.evaluate((value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, value);
    await setHidden(true);
    assert.equal(await page.title(), "‖ shop · console");
    await setHidden(false);
    await page.waitForFunction(() => document.title === "✓ shop · console");
  });

  await t.test("another member is recommended only if one may be serving", async () => {
    answers.state = undefined;
    await sees(page, "#verdict h1", "n1 is not responding");
    assert.doesNotMatch(await page.innerText("#verdict"), /may be healthy|another member/);

    answers.state = { json: pair };
    await sees(page, "#members", "n2");
    answers.state = undefined;
    await sees(page, "#verdict", "when all 2 members answered. Try the console of another member");
    answers.state = { status: 502, json: { error: "unavailable", message: "no node is serving" } };
    await sees(page, "#verdict h1", "no node is serving");
    assert.doesNotMatch(await page.innerText("#verdict"), /may be healthy|another member/);
  });
});

test("after all members have stopped in turn, the page says what it last saw", { timeout: 240_000 }, async (t) => {
  const { url, tell, stop } = await stage(t);
  const page = await openPage(t, url);
  await sees(page, "#verdict .figures", "3 of 3");
  tell("stop", "n3");
  await sees(page, "#verdict .figures", "2 of 3");
  tell("stop", "n2");
  await sees(page, "#verdict .figures", "1 of 3");
  await sees(page, "#verdict", /quorum/);
  await stop();
  await sees(page, "#verdict", /n1 is not responding.*when 1 of 3 members answered, and n2 and n3 did not.*Last seen: .*quorum/);
  assert.doesNotMatch(await page.innerText("#verdict"), /may be healthy|another member/);
});
