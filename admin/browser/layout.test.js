// The console's layout with enlarged text.

import { test } from "node:test";
import { openPage } from "./harness.js";
import { fitsEveryWidth, sees, stage } from "./stage.js";

test("text of 200 % fits a phone", { timeout: 240_000 }, async (t) => {
  const { url, tell } = await stage(t);
  for (const value of ["tea", "jam"]) tell("sibling", "cart", value);
  tell("heat", "cart");
  const page = await openPage(t, `${url}#key=cart`);
  await page.evaluate(() => document.documentElement.style.setProperty("font-size", "200%"));
  await sees(page, ".copies .siblings", "jam");
  await sees(page, "#hot tbody", "cart");
  await sees(page, "#calls tbody", "get");
  await page.click("#metrics summary");
  const phones = [320, 360, 390, 430];
  await fitsEveryWidth(page, phones);

  tell("stop", "n3");
  await sees(page, "#verdict .figures", "2 of 3");
  await page.goto(`${url}#prefix=cart`);
  await sees(page, ".keys", "2 siblings");
  await fitsEveryWidth(page, phones);
});
