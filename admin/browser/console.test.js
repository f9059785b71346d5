// The console in a browser, on real nodes: see ../testdata/stage.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { openPage } from "./harness.js";
import { fitsEveryWidth, noUsage, sees, stage } from "./stage.js";

/** @typedef {import("node:test").TestContext} TestContext */
/** @typedef {import("../console/api.js").State} State */

/** @param {TestContext} t */
async function wellAndIll(t) {
  const { url, tell, stop } = await stage(t);
  const page = await openPage(t, url.slice(0, -1));

  await t.test("every panel has live data", async () => {
    await sees(page, "#verdict h1", "All is well: all 3 members");
    await sees(page, "#verdict .figures", "3 of 3");
    assert.equal(await page.locator("#ring .bands path").count(), 9);
    await sees(page, "#members [data-id=n2] [data-label='Keys/s']", /[1-9]/);
    await sees(page, "#members [data-id=n2] [data-label='Round trip']", /\d [µm]?s/);
    await sees(page, "#members [data-id=n2] [data-label='Safe to stop']", "yes");
    for (const call of ["getone", "getquorum", "putquorum"]) await sees(page, "#calls tbody tr", new RegExp(`^${call}[\\d.]+.* [µm]?s$`));
    await page.locator("#calls .chart path.c1[d*=L]").waitFor({ state: "attached" });
    await sees(page, "#storage", /Write-ahead log[\d.]+ KiB\/s.*Memtables[1-9].*Compaction.*Repair.*Catching up/);
    await sees(page, "#links tbody tr", / → .*up[\d.]+ [µm]s[\d.]+ [KM]iB$/);
    await sees(page, "#events li", "The members have agreed");
    await page.click("#metrics summary");
    await sees(page, "#metrics tr", "go_goroutines");
    const writes = page.locator("#metrics tr", { hasText: "kvstore_writes_total" }).locator("td");
    await writes.filter({ hasNotText: new RegExp(`^${await writes.innerText()}$`) }).waitFor();
    await fitsEveryWidth(page);
    await page.click("#metrics summary");
  });

  await t.test("a key is browsed to and followed by keyboard alone, and users' text stays text", async () => {
    const markup = `<img src="x"><b id="markup">&amp;</b>`;
    tell("binary", markup);
    tell("put", markup, `${markup}\u202e${"long".repeat(300)}`, markup);
    await page.focus("#pause");
    for (const stop of ["#members .scrolls", "#journey [name=key]", "#journey [name=group]"]) {
      await page.keyboard.press("Tab");
      assert.equal(await page.locator(`${stop}:focus-visible`).count(), 1, stop);
    }
    await page.keyboard.insertText(markup);
    for (const began = Date.now(); (await page.locator(".keys a").count()) < 2; await page.waitForResponse(/api\/state/)) {
      assert.ok(Date.now() - began < 60_000, "the keys are not listed");
      await page.keyboard.press("Enter"); // which lists again, until the writes have arrived
    }
    await sees(page, ".keys tr", String.raw`"\xff\x00""\xfe\x01"`);
    await fitsEveryWidth(page);
    for (let tabs = 0; !(await page.locator(".keys a:focus", { hasText: markup }).count()); tabs++) {
      assert.ok(tabs < 6, "Tab does not reach the key");
      await page.keyboard.press("Tab");
    }
    await page.keyboard.press("Enter");
    await sees(page, "#journey .summary", "All 3 owners agree");
    await sees(page, ".copies .value", `"${markup.replaceAll('"', '\\"')}\\u202elonglong`);
    assert.equal(await page.locator("main img, #markup").count(), 0);
    assert.equal(await page.locator("#ring .needle circle").count(), 3);
    await fitsEveryWidth(page);

    await page.keyboard.press("Tab");
    await page.waitForResponse(/api\/key\?/);
    assert.equal(await page.locator("#journey [name=key]:focus").inputValue(), markup, "a refresh keeps the focus");
    await page.goBack();
    await page.click(".keys a:has-text('xff')");
    await sees(page, ".copies .value", "\\xfe\\x01");
  });

  await t.test("usage and hot keys lead to keys, and Browse filters by prefix", async () => {
    for (const key of ["img/small/1", "img/large/1", "img/large/2"]) tell("put", key, "x".repeat(5000));
    await page.goto(`${url}#key=img/large/2`);
    await sees(page, "#journey .summary", "All 3 owners agree: the key has this value");
    await sees(page, ".copies .value", "xxx");
    await page.click("#usage [name=refresh]");
    await page.locator("#usage [name=open]", { hasText: "img/" }).press("Enter");
    await sees(page, "#usage nav :focus", "img/");
    await page.locator("#usage [name=open]", { hasText: "img/large/" }).click();
    await sees(page, "#usage .prefixes", /Directly under img\/large\/.*2 keys/);
    await page.click("#usage .total a");
    await sees(page, "#journey .summary", "2 keys with the prefix img/large/");
    await page.click("#usage nav :text('All keys')");
    await sees(page, "#usage tbody a", "sessions");

    await page.fill("#journey [name=key]", "img/s");
    await page.click("#journey [name=browse]");
    await sees(page, "#journey .summary", "1 key with the prefix img/s");

    tell("heat", "img/small/1");
    await page.locator("#hot a", { hasText: "img/small/1" }).press("Enter");
    await sees(page, "#journey .summary", "All 3 owners agree");
    await sees(page, "#journey h2:focus", "Journey");
    assert.equal(await page.locator("main img, #markup").count(), 0);
  });

  await t.test("a screen reader is told what everything is", async () => {
    const tree = await page.locator("main").ariaSnapshot();
    for (const name of ["Cluster health", "Hot keys", "Slow calls", "Usage", "Ring", "Members", "Journey of a key", "Calls", "Disk and memory", "Recent events"]) {
      assert.ok(tree.includes(`region "${name}"`), name);
    }
    assert.match(tree, /status:\s+- '?heading/);
    assert.match(tree, /img "4,096 partitions on 3 members/);
    assert.doesNotMatch(tree, /- (img|button|textbox|link|table)(:|$)/m, "something has no name");
  });

  await t.test("siblings, a slow member and its stale copy are found", async () => {
    tell("sibling", "cart", "tea");
    tell("sibling", "cart", "jam");
    await page.goto(`${url}#key=cart`);
    await sees(page, "#journey .summary", "All 3 owners agree: the key has 2 values that were written concurrently");
    await sees(page, ".copies [data-node=n2] .siblings", /jam.*tea/);

    tell("lag", "n2", "300ms");
    await sees(page, "#verdict", "n2 is slow: it answers much later");
    tell("lag", "n3", "300ms");
    await sees(page, "#slow tbody tr", /sessions › user-.* at n1 · waited for .*n[23]/);
    tell("lag", "n3", "0s");
    tell("lag", "n2", "0s");
    tell("disk", "n3", "600ms");
    await sees(page, "#verdict", "n3 is slow: its writes wait for its disk");
    await sees(page, "#members [data-id=n3] .state", "slow");

    let writes = 0;
    const writing = setInterval(() => tell("put", "cart", `scone ${++writes}`), 200); // faster than n3 can follow
    try {
      await sees(page, "#journey .summary", /n3 has a stale replica|n3( and n\d)? have stale replicas/);
      await sees(page, ".copies [data-node=n3]", /stale.*Stale since .*\d\d:/);
      await sees(page, ".changes li", "scone");
    } finally {
      clearInterval(writing);
    }
    tell("disk", "n3", "0s");
    await sees(page, ".copies [data-node=n3]", `up to datescone ${writes}Size`);
  });

  await t.test("a page whose node is gone says so", async () => {
    await stop();
    await sees(page, "#verdict", /n1 is not responding.*What you see below is from/);
  });
}

/** @param {TestContext} t */
async function tokensAndMoves(t) {
  const { url, tell } = await stage(t, "-token", "for-status", "-keys-token", "for-keys");
  tell("put", "card", "secret");
  const page = await openPage(t, `${url}#key=card`, { width: 390, dark: true, allow: /status of 401/ });
  /** @param {string} token */
  const give = async (token) => {
    await page.locator("[name=token]:visible").fill(token);
    await page.keyboard.press("Enter");
  };
  await sees(page, "#verdict h1", "needs a token");
  await give("wrong");
  await sees(page, "#verdict h1", "does not accept that token");
  await give("for-status");
  await sees(page, "#journey .summary", /belongs to n\d, n\d and n\d. Enter a token that may read keys and values/);
  await sees(page, "#hot", "needs a token");
  assert.doesNotMatch(await page.content(), /secret|sessions/);
  await page.click("#usage [name=unlock]");
  await page.locator("#journey [name=token]:focus").waitFor();
  await give("for-keys");
  await sees(page, ".copies .value", "secret");
  await sees(page, "#usage tbody", "sessions");

  tell("join", "n4");
  await sees(page, "#move", /n4 is joining. [\d,]+ of [\d,]+ partition replicas have arrived/);
  await sees(page, "#members [data-id=n4] .state", "joining");
  tell("stop", "n2");
  await sees(page, "#verdict", /n2 does not answer.*start/i);
  await sees(page, "#move", "Rebalancing is blocked");
  await sees(page, "#verdict", "The membership change is blocked");
  assert.doesNotMatch(await page.innerText("#verdict"), /needs no action/);
  await sees(page, "#hot .problems", /Missing from this report: .*n2/);
  const [members, ring] = await Promise.all(["#members", "#ring"].map((panel) => page.locator(panel).boundingBox()));
  assert.ok(members && ring && members.y < ring.y, "a phone shows the members first");
  await page.locator("#ring path.is-bad[data-id=n2]").first().waitFor();
  await sees(page, "#members [data-id=n3] [data-label='Safe to stop']", /^no$/);
  await sees(page, "#events li", /n2 is unreachable.*What to do/);
  await fitsEveryWidth(page);
}

/**
 * A real state is multiplied and served at a high pace, so that seconds stand for a long time.
 * @param {TestContext} t
 */
async function largeAndLong(t) {
  const { url } = await stage(t, "-members", "1");
  /** @type {State} */
  const real = await (await fetch(`${url}api/state`)).json();
  const ids = Array.from({ length: 100 }, (_, i) => `kvstore-${i}.eu-west-1.example`);
  let states = 0, pace = 1000;
  const answers = {
    loads: () => ({}),
    top: () => ({ rows: [{ kind: "key", key: `k${states}`, query: `key=k${states}`, reads_per_second: states, writes_per_second: 0 }] }),
    slow: () => ({ rows: [], missing: ids.map((node) => ({ node, reason: "no answer" })) }),
    usage: () => noUsage,
    ring: () => ({
      partitions: 400, members: ids,
      runs: ids.flatMap((_, i) => [1, 3, 5, 7].map((step) => ({ owners: [i, (i + step) % 100, (i + 2 * step) % 100], count: 1 }))),
    }),
    key: () => ({
      time: real.time + states, place: { token: "00", partition: 1, position: states % 400, owners: ids.slice(0, 3) },
      copies: ids.slice(0, 3).map((node) => ({ node, state: "value", clock: [], item: { value: `v${states}`, version: `${states}`, size: 4 } })),
    }),
    state: () => ({
      ...real, time: real.time + ++states, pace,
      status: { ...real.status, Epoch: states >> 4, Members: ids.map((ID) => ({ ...real.status.Members?.[0], ID, Self: false })) },
      members: ids.map((_, i) => ({ ...real.members[0], ...(i === 77 && { word: "dead", tone: "bad" }) })),
    }),
  };
  const page = await openPage(t, `${url}#key=k`, {
    prepare: (page) => page.route(/\/api\//, (route) =>
      route.fulfill({ json: answers[/** @type {keyof typeof answers} */ (new URL(route.request().url()).pathname.split("/").pop())]() })),
  });

  await sees(page, "#members tbody tr:first-child", /kvstore-77.*dead/);
  assert.equal(await page.locator("#members tbody tr").count(), 100);
  await fitsEveryWidth(page);
  await page.fill("#members input", "kvstore-4");
  await sees(page, "#members .note", "11 of 100 members");

  await page.setViewportSize({ width: 1280, height: 100 }); // Painting would take most of the time.
  pace = 1;
  const inspector = await page.context().newCDPSession(page);
  /** @param {number} after so many states */
  const size = async (after) => {
    while (states < after) await page.waitForResponse(/api\/state/);
    await page.click("#pause");
    // The counts are taken until no answer is on its way any more.
    for (let last = ""; ;) {
      await inspector.send("HeapProfiler.collectGarbage");
      const { nodes, jsEventListeners } = await inspector.send("Memory.getDOMCounters");
      const { usedSize } = await inspector.send("Runtime.getHeapUsage");
      const now = `${states} ${nodes}`;
      if (now === last) {
        await page.click("#pause");
        return { nodes, jsEventListeners, usedSize };
      }
      last = now;
    }
  };
  const before = await size(95), after = await size(states + 50);
  t.diagnostic(`before ${JSON.stringify(before)}, and 50 states later ${JSON.stringify(after)}`);
  assert.ok(after.nodes < before.nodes + 50, "elements pile up");
  assert.ok(after.jsEventListeners <= before.jsEventListeners, "listeners pile up");
  assert.ok(after.usedSize < before.usedSize + 250_000, "memory piles up");
}

/**
 * Serves the reports that a small healthy cluster does not produce.
 * @param {TestContext} t
 */
async function unusualReports(t) {
  const { url } = await stage(t, "-members", "1");
  /** @type {State} */
  const state = await (await fetch(`${url}api/state`)).json();
  state.pace = 300;
  state.status.Archive = { Enabled: true, RestorableUntil: new Date(state.time - 3 * 86_400_000).toISOString() };
  /** @type {Record<string, object | undefined>} */
  const answers = { state, top: { rows: [] }, slow: { rows: [] }, usage: noUsage };
  const page = await openPage(t, url, {
    allow: /status of 503/,
    prepare: (page) => page.route(/\/api\/(state|top|slow|usage)/, (route) => {
      const json = answers[new URL(route.request().url()).pathname.split("/").pop() ?? ""];
      return route.fulfill(json ? { json } : { status: 503, json: { message: "not ready" } });
    }),
  });
  await sees(page, "#verdict .figures", /restorable until \d+ \w+ \d{4}, \d\d:\d\d:\d\d3 days ago/);
  await sees(page, "#hot", "No key or group has been busy");
  await sees(page, "#slow", "No recent call");
  await sees(page, "#usage", "There are no keys");

  answers.top = undefined;
  await sees(page, "#hot", "could not be loaded: not ready");

  const key = `<img src="x">\u202e${"long".repeat(60)}`;
  const size = { keys: 99_999, bytes: 9e8 };
  const names = [{ kind: "key", key, truncated: true }, { kind: "group key", group: { base64: "/wA=" }, key, query: "key=k" }];
  const call = { time: new Date().toISOString(), node: "n1", call: "put", seconds: 2, waited_for: "n2", error: "timeout" };
  answers.top = { restricted: true, rows: names.map((name) => ({ ...name, reads_per_second: 99_999, writes_per_second: 0.5 })) };
  answers.slow = { rows: [...names, { kind: "hidden" }].map((name) => ({ ...name, ...call })) };
  answers.usage = {
    exact: false, coverage: 0.5, total: size, other: size, missing: [{ node: "n2", reason: "no answer" }],
    prefixes: [{ prefix: key, query: "prefix=p", ...size }], largest: names.map((name) => ({ ...name, ...size })),
  };
  await page.click("#usage [name=refresh]");
  await page.click("#usage [name=open]");
  for (const panel of ["#hot", "#slow", "#usage"]) await sees(page, panel, String.raw`"\xff\x00" › "<img src=\"x\">\u202elong`);
  await sees(page, "#hot .problems", /^Only keys that your token may read/);
  await sees(page, "#slow tr", /hidden key.*Failed: timeout/);
  await sees(page, "#usage", /n2 \(no answer\).*Only 50 % of the partitions.*estimate.*Other prefixes/s);
  assert.equal(await page.locator("main img").count(), 0);
  await fitsEveryWidth(page);

  state.showsKeys = false;
  await sees(page, "#usage", "This console shows no keys");
}

// They mostly wait for the page's next refresh, so they run side by side.
describe("the console", { concurrency: true }, () => {
  const limit = { timeout: 240_000 };
  test("three members, well and ill", limit, wellAndIll);
  test("tokens, a move and a lost member", limit, tokensAndMoves);
  test("empty, failed, partial and estimated reports", limit, unusualReports);
  test("a page with 100 members stays open and does not grow", limit, largeAndLong);
});
