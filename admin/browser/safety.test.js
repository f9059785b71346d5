// The column "Safe to stop" agrees with `kvctl wait --safe-to-stop`.

import { test } from "node:test";
import { openPage } from "./harness.js";
import { sees, stage } from "./stage.js";

test("no other member is safe to stop while one receives data", { timeout: 240_000 }, async (t) => {
  const { url, tell } = await stage(t);
  const page = await openPage(t, url);
  const safety = (/** @type {string} */ id) => `#members [data-id=${id}] [data-label='Safe to stop']`;
  await sees(page, safety("n2"), /^yes$/);

  tell("join", "n4");
  await sees(page, "#members [data-id=n4] .state", "joining");
  for (const id of ["n1", "n2", "n3"]) {
    await sees(page, `#members:has([data-id=n4] .state:text-is("joining")) [data-id=${id}] [data-label='Safe to stop']`, /^no$/);
  }
});
