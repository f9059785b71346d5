// The advice for members that are down names the right members, and promises only what can happen.

import assert from "node:assert/strict";
import { test } from "node:test";
import { openPage } from "./harness.js";
import { sees, stage } from "./stage.js";

test("the offered recovery leaves out a member that has just gone silent", { timeout: 240_000 }, async (t) => {
  const { url, tell } = await stage(t, "-members", "5", "-idle");
  const page = await openPage(t, url);
  await sees(page, "#verdict", "all 5 members answer");

  tell("stop", "n4");
  tell("stop", "n5");
  await sees(page, "#verdict", "kvctl recover n4 n5 --accept-data-loss");

  tell("stop", "n3");
  await sees(page, "#verdict", /kvctl recover n4 n5 --accept-data-loss.*first wait for n3/);
});

test("no standby is promised while all of them are down", { timeout: 240_000 }, async (t) => {
  const { url, tell } = await stage(t, "-owners", "3", "-idle");
  const page = await openPage(t, url);
  for (const id of ["n4", "n5"]) {
    tell("join", id);
    await sees(page, `#members [data-id=${id}] .state`, "standby");
  }

  for (const id of ["n4", "n5", "n3"]) tell("stop", id);
  await sees(page, "#verdict", /n3 does not answer, and no standby can take over \(n4 does not answer; n5 does not answer\).*start an instance/);
  assert.doesNotMatch(await page.innerText("#verdict"), /a standby takes its place/);
});
