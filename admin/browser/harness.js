// Helpers for the browser tests. `.ci/run console` runs the tests in a copy of the sources, and moves this directory's
// tool configuration files to the root of that copy.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";

/** The timeout for every wait, in milliseconds. */
export const patience = 60_000;

/** The tests whose programs are being shut down. */
const ending = new WeakSet();

/**
 * Starts a program and waits until its output matches pattern. The program and its children are stopped after the
 * test.
 * @param {import("node:test").TestContext} t
 * @param {string | undefined} program
 * @param {string[]} args
 * @param {RegExp} pattern
 */
export async function start(t, program, args, pattern) {
  assert.ok(program, "the program is not named; run .ci/run console");
  const child = spawn(program, args, { detached: true });
  await once(child, "spawn");
  const ended = once(child, "exit");
  /** @param {NodeJS.Signals} name */
  const signal = (name) => {
    try {
      process.kill(-Number(child.pid), name);
    } catch {
      // All processes of the group have already exited.
    }
  };
  const stop = async () => {
    ending.add(t);
    signal("SIGTERM");
    const force = setTimeout(signal, 15_000, "SIGKILL");
    await ended;
    clearTimeout(force);
    signal("SIGKILL");
  };
  t.after(stop);

  let output = "";
  /** @type {RegExpExecArray} */
  const match = await new Promise((resolve, reject) => {
    const fail = () => reject(new Error(`${program} has not printed ${pattern}:\n${output}`));
    setTimeout(fail, patience).unref();
    child.on("close", fail);
    for (const stream of [child.stdout, child.stderr]) {
      stream.on("data", (data) => {
        output = (output + data).slice(-100_000);
        const found = pattern.exec(output);
        if (found) resolve(found);
      });
    }
  });
  return { match, child, stop, output: () => output };
}

function findChromium() {
  const paths = (process.env.PATH ?? "").split(delimiter).flatMap((dir) => [join(dir, "chromium"), join(dir, "chromium-browser")]);
  const found = process.env.CHROMIUM ?? paths.find((path) => existsSync(path));
  assert.ok(found, "there is no chromium on the PATH; install it, or name a browser in CHROMIUM");
  return found;
}

/**
 * Opens a page in a new browser. The test fails if the page logs an error that does not match allow, or sends a
 * request to another origin.
 * @param {import("node:test").TestContext} t
 * @param {string} url
 * @param {{ width?: number, height?: number, dark?: boolean, allow?: RegExp, prepare?: (page: import("playwright-core").Page) => Promise<unknown> }} [options]
 */
export async function openPage(t, url, { width = 1280, height = 900, dark = false, allow, prepare } = {}) {
  const browser = await chromium.launch({ executablePath: findChromium(), args: ["--disable-gpu", "--disable-quic"], timeout: patience });
  /** @type {string[]} */
  const errors = [];
  t.after(async () => {
    await browser.close();
    assert.deepEqual(errors.filter((e) => !allow?.test(e)), [], "the browser has logged errors");
  });
  const page = await browser.newPage({ viewport: { width, height }, colorScheme: dark ? "dark" : "light" });
  page.setDefaultTimeout(patience);
  page.on("pageerror", (error) => errors.push(String(error.stack)));
  page.on("console", (message) => {
    // Ignore errors during shutdown, when requests from the open page fail because the server has stopped.
    if (message.type() === "error" && !ending.has(t)) errors.push(`${message.text()} (${message.location().url})`);
  });
  page.on("request", (request) => {
    if (new URL(request.url()).origin !== new URL(url).origin) errors.push(`a request for ${request.url()}`);
  });
  await prepare?.(page);
  await page.goto(url);
  return page;
}
