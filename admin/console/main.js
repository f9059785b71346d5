// The console polls the node's state at the interval that the node specifies, and passes it to the panels. Polling
// stops while the console is paused or the tab is hidden.

import { showActivity } from "./activity.js";
import { ask, membersOf, Refusal, setToken, tokenFor } from "./api.js";
import { showCalls } from "./calls.js";
import { find, h, show } from "./dom.js";
import { showEvents, showMetrics } from "./events.js";
import { listed, time } from "./format.js";
import { showJourney } from "./journey.js";
import { showMembers } from "./members.js";
import { Past } from "./past.js";
import { showRing } from "./ring.js";
import { showLinks } from "./links.js";
import { showStorage } from "./storage.js";
import { showUsage } from "./usage.js";
import { showFigures, showFindings } from "./verdict.js";

/** @typedef {import("./api.js").State} State */
/**
 * The argument passed to the default export of the extension module (admin.Options.ConsoleModule).
 * @typedef {{ panel: HTMLElement, h: typeof h, onState: (listener: (state: State) => void) => void }} Extension
 */

const maxNamedMembers = 4;

const signIn = /** @type {HTMLFormElement} */ (find("#sign-in"));
const pause = find("#pause");
const past = new Past();
/** @type {((state: State) => void)[]} */
const listeners = [];
/** @type {State | undefined} */
let latest;
let paused = false, asking = false, measuring = false, timer = 0;

/** @param {State} state */
async function showState(state) {
  const { status } = state, members = membersOf(state);
  await showRing(status.Epoch, members);
  if (paused) return; // The user paused while the state was on its way.
  if (!latest && state.module) void extend(state.module);
  latest = state;
  past.add(state);
  signIn.hidden = true;
  find("#panels").hidden = pause.hidden = false;
  document.body.classList.remove("outdated");

  const version = state.metrics.find((m) => m.Name === "kvstore_build_info")?.Labels?.version ?? "";
  show(find("#where"), "cluster ", h("b", null, status.Cluster), ", as ", h("b", null, status.NodeID), " sees it",
    version !== "" && ` · ${version}`);
  for (const scope of document.querySelectorAll(".scope")) show(scope, `at ${status.NodeID}`);
  showFindings(state.verdict, status.Cluster);
  showFigures(status, past, state.time);
  showMembers(status, members);
  showJourney(state);
  showActivity(state);
  showUsage(state);
  showCalls(past);
  showStorage(past, members.find((m) => m.Self)?.load);
  showLinks(status);
  showEvents(state.events);
  showMetrics(state.metrics);
  for (const listener of listeners) listener(state);
}

/** @param {string} path */
async function extend(path) {
  const panel = find("#extension");
  /** @type {Extension} */
  const extension = { panel, h, onState: (listener) => void listeners.push(listener) };
  (await import(path)).default(extension);
  panel.hidden = false;
  if (latest) for (const listener of listeners) listener(latest);
}

/** @param {string} message names the token that the node wants */
function showSignIn(message) {
  document.body.classList.add("outdated");
  find("#panels").hidden = pause.hidden = true;
  signIn.hidden = false;
  const says = tokenFor("status") ? "The node does not accept that token." : "This console needs a token.";
  const remedy = message.replace(/^./, (first) => first.toUpperCase()).replace(/\.?$/, ".");
  showFindings([{ tone: "warn", says, remedy }]);
  find("#sign-in input").focus();
}

/**
 * Says which members answered, as the end of a sentence.
 * @param {import("./api.js").MemberStatus[]} members
 */
function whoAnswered(members) {
  const silent = members.filter((m) => m.Silent).map((m) => m.ID);
  if (members.length < 2) return "";
  if (silent.length === 0) return `, when all ${members.length} members answered`;
  const names = silent.length <= maxNamedMembers ? `, and ${listed(silent)} did not` : "";
  return `, when ${members.length - silent.length} of ${members.length} members answered${names}`;
}

/**
 * Reports that the node's state is unavailable, and what the page last saw.
 * @param {Refusal} refusal
 */
function showRefusal({ status, message }) {
  document.body.classList.add("outdated");
  const says = status === 0 ? `${latest?.status.NodeID ?? "The node"} is not responding.` : `The node cannot report its status: ${message}.`;
  if (!latest || !signIn.hidden) {
    showFindings([{ tone: "bad", says, remedy: "This page keeps trying." }]);
    return;
  }
  const members = latest.status.Members ?? [];
  // A proxy answers 502 if it reaches no node.
  const mayHaveOthers = status !== 502 && members.some((m) => !m.Self && !m.Silent);
  const advice = mayHaveOthers ? " Try the console of another member." : "";
  const remedy = `This page keeps trying. What you see below is from ${time(latest.time)}${whoAnswered(members)}.${advice}`;
  // The remedies are left out, because they assume that this node runs.
  const problems = latest.verdict.filter((f) => f.tone !== "good").map((f) => ({ tone: f.tone, says: `Last seen: ${f.says}`, remedy: "" }));
  showFindings([{ tone: "bad", says, remedy }, ...problems], latest.status.Cluster);
}

/**
 * Replaces the verdict, which may no longer be true. The problems stay, because the user may have paused to read them.
 * @param {State} state
 */
function showPaused(state) {
  document.body.classList.add("outdated");
  showFindings([
    { tone: "paused", says: `Paused. What you see is from ${time(state.time)}.`, remedy: "Resume to see how the cluster is now." },
    ...state.verdict.filter((f) => f.tone !== "good"),
  ], state.status.Cluster);
}

/** Asks the node to measure the members' load. The results arrive with the next state. */
async function measure() {
  if (measuring) return;
  measuring = true;
  await ask("loads").catch(() => {}); // The next poll of the state reports any problem.
  measuring = false;
}

async function refresh() {
  clearTimeout(timer);
  if (asking || paused || document.hidden) return;
  asking = true;
  const token = tokenFor("status");
  let needsToken = false;
  try {
    await showState(await ask("state"));
    void measure();
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    // The user may have paused, or entered another token, while the request was on its way.
    if (paused || token !== tokenFor("status")) return;
    needsToken = error.status === 401;
    if (needsToken) showSignIn(error.message);
    else showRefusal(error);
  } finally {
    asking = false;
    // Poll sooner the second time, because rates and loads appear only with the second state.
    const pace = (latest?.pace ?? 2000) * (past.samples.length === 1 ? 0.6 : 1);
    // Repeating a rejected token would only fill the audit log.
    if (!needsToken) timer = window.setTimeout(refresh, pace);
  }
}

signIn.addEventListener("submit", (event) => {
  event.preventDefault();
  setToken("status", String(new FormData(signIn).get("token")));
  signIn.reset();
  void refresh();
});
pause.addEventListener("click", () => {
  paused = !paused;
  pause.classList.toggle("primary", paused);
  show(pause, paused ? "Resume" : "Pause");
  if (paused && latest) showPaused(latest);
  void refresh();
});
document.addEventListener("visibilitychange", refresh);
void refresh();
