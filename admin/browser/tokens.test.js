// The console's prompts for tokens.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { openPage, start } from "./harness.js";
import { fitsEveryWidth, sees, stage } from "./stage.js";

/**
 * @param {import("playwright-core").Page} page
 * @param {string} form
 * @param {string} token
 */
async function enter(page, form, token) {
  await page.fill(`${form} [name=token]`, token);
  await page.keyboard.press("Enter");
}

test("a wrong token for keys is refused, and a sign-in replaces an old one", { timeout: 240_000 }, async (t) => {
  const { url } = await stage(t, "-members", "1", "-token", "for-status", "-keys-token", "for-keys");
  const page = await openPage(t, url, { allow: /status of 401/ });

  await sees(page, "#verdict .remedy", "The node requires the token in admin.Options.Token.");
  await enter(page, "#sign-in", "for-status");
  await page.click("#usage [name=unlock]");
  await sees(page, ".unlock", "Enter the token in admin.Options.Keys.");
  await enter(page, ".unlock", "wrong");
  await sees(page, ".unlock [role=alert]", "does not accept that token");
  await fitsEveryWidth(page);
  await enter(page, ".unlock", "for-keys");
  await sees(page, "#usage tbody", "sessions");
  assert.ok(await page.isHidden(".unlock"));

  // One refusal stands for a node whose tokens were changed.
  await page.route("**/api/state", (route) => route.fulfill({ status: 401, json: { message: "wrong token" } }), { times: 1 });
  const request = page.waitForRequest(/api\/usage/);
  await enter(page, "#sign-in", "for-status");
  assert.equal((await request).headers().authorization, "Bearer for-status");
  await sees(page, "#usage", "needs a token");
});

test("a sign-in removes what the earlier token could see", { timeout: 240_000 }, async (t) => {
  const { url, tell } = await stage(t, "-members", "1", "-token", "for-status", "-keys-token", "for-keys");
  tell("put", "private/key", "private value");
  const page = await openPage(t, `${url}#key=private/key`, { allow: /status of 401/ });
  await enter(page, "#sign-in", "for-status");
  await enter(page, ".unlock", "for-keys");
  await sees(page, ".copies", "private value");
  await page.goto(`${url}#browse=`);
  await sees(page, ".keys", "sessions");
  await page.click("#usage [name=refresh]");
  await page.locator("#usage [name=open]", { hasText: "private/" }).click();
  await sees(page, "#usage tbody", "private/key");

  // The keys must disappear without waiting for the node's answers to the new token.
  const release = Promise.withResolvers();
  await page.route(/api\/(keys|top|slow|usage)/, async (route) => {
    await release.promise;
    await route.continue();
  });
  await page.route("**/api/state", (route) => route.fulfill({ status: 401, json: { message: "wrong token" } }), { times: 1 });
  await enter(page, "#sign-in", "for-status");
  await page.locator("#panels").waitFor();
  assert.doesNotMatch(await page.innerText("main"), /private|sessions/);
  release.resolve(undefined);
  await sees(page, "#journey .summary", "Enter a token that may read keys");
  await sees(page, "#usage", "needs a token");
});

test("the prompt names kvctl's flag, and a sign-in outlasts a restart", { timeout: 240_000 }, async (t) => {
  const dir = mkdtempSync(join(tmpdir(), "sign-in-"));
  /**
   * @param {string} http
   * @param {...string} flags
   */
  const serve = (http, ...flags) => start(t, process.env.KVCTL,
    ["serve", "--dir", dir, "--listen", "127.0.0.1:0", "--http", http, "--redis", "off", "--admin-token", "for-admins", ...flags], /^http +(\S+)\n/m);
  /** @param {Awaited<ReturnType<typeof serve>>} node */
  const kill = async ({ child }) => {
    child.kill("SIGKILL");
    await once(child, "exit");
  };
  const first = await serve("127.0.0.1:0");
  const addr = first.match[1];
  const page = await openPage(t, `http://${addr}/console/`, { allow: /status of (401|503)|ERR_CONNECTION|ERR_EMPTY_RESPONSE/ });
  await sees(page, "#verdict .remedy", "The node requires the token in --admin-token.");

  await kill(first);
  await page.fill("#sign-in [name=token]", "for-admins");
  await page.keyboard.press("Enter");
  await sees(page, "#verdict", /not responding.*This page keeps trying/);
  const second = await serve(addr);
  await page.locator("#members tbody tr").waitFor();
  assert.ok(await page.isHidden("#sign-in"));

  await kill(second);
  await serve(addr, "--token", "for-clients");
  t.after(() => rmSync(dir, { recursive: true }));
  await sees(page, "#verdict", /does not accept that token.*The node requires the token in --token\./);
});
