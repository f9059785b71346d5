// The column "Safe to stop" agrees with `kvctl wait --safe-to-stop`.

import { test } from "node:test";
import { openPage } from "./harness.js";
import { sees, stage } from "./stage.js";

const safety = (/** @type {string} */ id) => `#members [data-id=${id}] [data-label='Safe to stop']`;

test("no other member is safe to stop while one receives data", { timeout: 240_000 }, async (t) => {
  const { url, tell } = await stage(t);
  const page = await openPage(t, url);
  await sees(page, safety("n2"), /^yes$/);

  tell("join", "n4");
  await sees(page, "#members [data-id=n4] .state", "joining");
  for (const id of ["n1", "n2", "n3"]) {
    await sees(page, `#members:has([data-id=n4] .state:text-is("joining")) [data-id=${id}] [data-label='Safe to stop']`, /^no$/);
  }
});

test("a disk that hangs while nobody writes is named, and no other member is safe to stop", { timeout: 240_000 }, async (t) => {
  const { url, tell } = await stage(t, "-idle");
  const page = await openPage(t, url);
  for (const id of ["n1", "n3"]) await sees(page, safety(id), /^yes$/);

  tell("disk", "n2", "1h");
  await sees(page, "#verdict", "n2 takes no writes, because its disk hangs");
  for (const id of ["n1", "n3"]) await sees(page, safety(id), /^no$/);

  tell("disk", "n2", "0s");
  for (const id of ["n1", "n3"]) await sees(page, safety(id), /^yes$/);
});

test("no member is safe to stop during a slow leave", { timeout: 240_000 }, async (t) => {
  // At this rate the leave outlasts the test, however slow the machine is.
  const { url, tell } = await stage(t, "-members", "4", "-move-rate", "1024");
  const page = await openPage(t, url);
  await sees(page, safety("n2"), /^yes$/);

  tell("leave", "n4");
  await sees(page, "#move", "n4 is leaving");
  for (const id of ["n1", "n2", "n3", "n4"]) await sees(page, safety(id), /^no$/);
});
