// The console's prompts for tokens.

import assert from "node:assert/strict";
import { test } from "node:test";
import { openPage } from "./harness.js";
import { fitsEveryWidth, sees, stage } from "./stage.js";

test("a wrong token for keys is refused, and a sign-in replaces an old one", { timeout: 240_000 }, async (t) => {
  const { url } = await stage(t, "-members", "1", "-token", "for-status", "-keys-token", "for-keys");
  const page = await openPage(t, url, { allow: /status of 401/ });
  /**
   * @param {string} form
   * @param {string} token
   */
  const enter = async (form, token) => {
    await page.fill(`${form} [name=token]`, token);
    await page.keyboard.press("Enter");
  };

  await enter("#sign-in", "for-status");
  await page.click("#usage [name=unlock]");
  await sees(page, ".unlock", /token of the HTTP gateway.*or of a grant/);
  await enter(".unlock", "wrong");
  await sees(page, ".unlock [role=alert]", "does not accept that token");
  await fitsEveryWidth(page);
  await enter(".unlock", "for-keys");
  await sees(page, "#usage tbody", "sessions");
  assert.ok(await page.isHidden(".unlock"));

  // One refusal stands for a node whose tokens were changed.
  await page.route("**/api/state", (route) => route.fulfill({ status: 401, json: { message: "wrong token" } }), { times: 1 });
  const request = page.waitForRequest(/api\/usage/);
  await enter("#sign-in", "for-status");
  assert.equal((await request).headers().authorization, "Bearer for-status");
  await sees(page, "#usage", "needs a token");
});
