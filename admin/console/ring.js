// Draws the ring. The outer band shows the first owner of each partition, and each inner band one more replica.

import { ask } from "./api.js";
import { find, h, show, svg } from "./dom.js";
import { count, listed, plural } from "./format.js";

const outerRadius = 172, innerRadius = 96, bandGap = 3;
/** The size of the palette. In larger clusters, colour only highlights selected or unhealthy members. */
const colours = 8;

/** @type {import("./api.js").Layout} */
let layout = { epoch: -1, partitions: 0, members: [], runs: [] };
/** The middle of each member's arc in the outer band, in turns. @type {Map<string, number>} */
let middles = new Map();
/** @type {import("./api.js").Member[]} */
let members = [];
/** @type {import("./api.js").Place | undefined} */
let place;
/** The member under the pointer. @type {string | undefined} */
let pointedAt;

/**
 * Returns the CSS classes for a member's colour, which all panels share.
 * @param {string} id
 */
export function colourOf(id) {
  const i = members.findIndex((m) => m.ID === id);
  return `c${members.length <= colours ? i : 0} is-${members[i]?.tone}`;
}

/**
 * @param {number} turn from 0 at the top to 1
 * @param {number} radius
 */
const point = (turn, radius) => [radius * Math.sin(2 * Math.PI * turn), -radius * Math.cos(2 * Math.PI * turn)].map((n) => n.toFixed(2));

/**
 * Returns the outer and inner radius of a band.
 * @param {number} band
 */
function radii(band) {
  const width = (outerRadius - innerRadius + bandGap) / Math.max(3, layout.runs[0].owners.length);
  return [outerRadius - band * width, outerRadius - (band + 1) * width + bandGap];
}

/**
 * @param {number} band
 * @param {number} from in turns
 * @param {number} to
 */
function arc(band, from, to) {
  const [outer, inner] = radii(band);
  /** @param {number} radius */
  const ends = (radius) => {
    const gap = Math.min((to - from) / 8, 0.2 / radius);
    return [point(from + gap, radius), point(to - gap, radius)];
  };
  const [[a, b], [d, c]] = [ends(outer), ends(inner)];
  const large = to - from > 0.5 ? 1 : 0;
  return `M${a}A${outer},${outer} 0 ${large} 1 ${b}L${c}A${inner},${inner} 0 ${large} 0 ${d}Z`;
}

/** Draws one path for each member and band. That is needed only when the owners have changed. */
function drawBands() {
  middles = new Map();
  const bands = (layout.runs[0]?.owners ?? []).map((_, band) => {
    const paths = layout.members.map(() => "");
    let from = 0, to = 0;
    layout.runs.forEach(({ owners, count }, i) => {
      to += count / layout.partitions;
      if (layout.runs[i + 1]?.owners[band] === owners[band]) return;
      paths[owners[band]] += arc(band, from, to);
      if (band === 0) middles.set(layout.members[owners[0]], (from + to) / 2);
      from = to;
    });
    return svg("g", { class: `band${Math.min(band, 2)}` }, paths.map((d, i) => d && svg("path", { d, "data-id": layout.members[i] })));
  });
  find("#ring .bands").replaceChildren(...bands);
}

/** Labels the members around the ring. Large clusters label only unhealthy or selected members. Labels never overlap. */
function labels() {
  /** @type {[number, number][]} */
  const taken = [];
  const longest = members.length <= 4 ? 28 : 14;
  const named = members.filter((m) => members.length <= 12 || m.tone !== "good" || m.ID === pointedAt || place?.owners.includes(m.ID));
  return named.map((m) => {
    const turn = middles.get(m.ID);
    const name = m.ID.length > longest ? `…${m.ID.slice(1 - longest)}` : m.ID;
    const half = (name.length + 1) * 0.0034;
    if (turn === undefined || taken.some(([from, to]) => turn + half > from && turn - half < to)) return null;
    taken.push([turn - half, turn + half]);
    const below = turn > 0.25 && turn < 0.75;
    const transform = `translate(${point(turn, outerRadius + 15)}) rotate(${(360 * turn + (below ? 180 : 0)).toFixed(1)})`;
    return svg("text", { class: `name ${m.tone}`, transform }, name);
  });
}

/** Draws a radial line through the owners of the selected key. */
function needle() {
  if (!place || layout.runs.length === 0) return [];
  const turn = (place.position + 0.5) / layout.partitions;
  const dots = place.owners.map((_, band) => {
    const [outer, inner] = radii(band);
    const [cx, cy] = point(turn, (outer + inner) / 2);
    return svg("circle", { cx, cy, r: Math.min(5, (outer - inner) / 2) });
  });
  return [svg("g", { class: "needle" }, svg("path", { d: `M${point(turn, innerRadius - 14)}L${point(turn, outerRadius + 6)}` }), dots)];
}

/** Lists the selected key's hash, partition and owners as text. */
function route() {
  if (!place) return [];
  /** @type {[string, ...import("./dom.js").Child[]][]} */
  const steps = [["The key's hash", h("code", null, place.token)], ["Its partition", count(place.partition)]];
  place.owners.forEach((id, i) => steps.push([`Owner ${i + 1}`, h("span", { class: `dot ${colourOf(id)}` }), id]));
  return steps.map(([label, ...value]) => h("div", null, h("dt", null, label), h("dd", null, value)));
}

function draw() {
  const byID = new Map(members.map((m) => [m.ID, m]));
  const picture = find("#ring svg");
  picture.classList.toggle("many", members.length > colours);
  for (const path of picture.querySelectorAll(".bands path")) {
    const id = path.getAttribute("data-id") ?? "";
    const chosen = pointedAt ? id === pointedAt : place?.owners.includes(id);
    const standing = chosen ? "chosen" : pointedAt || place ? "other" : "";
    const classes = `${colourOf(id)} ${standing}`;
    if (path.getAttribute("class") !== classes) path.setAttribute("class", classes);
  }
  const pointed = byID.get(pointedAt ?? "");
  const copies = layout.runs[0]?.owners.length ?? 0;
  const [big, small] = pointed ? [count(pointed.Partitions), `partitions at ${pointed.ID.slice(-12)}`]
    : place ? [count(place.partition), "is the key's partition"]
    : [count(layout.partitions), `partitions, ${plural(copies, "replica")}`];
  show(find("#ring .marks"), labels(), needle(), svg("text", { class: "big", y: -8 }, big), svg("text", { class: "small", y: 20 }, small));
  show(find("#ring .route"), route());

  const troubled = members.filter((m) => m.tone !== "good").slice(0, 5).map((m) => `${m.ID} is ${m.word}`);
  picture.setAttribute("aria-label", `${count(layout.partitions)} partitions on ${plural(members.length, "member")}. ${listed(troubled)}`);
  show(find("#ring figcaption"), layout.runs.length === 0 ? "This node has not joined a cluster yet."
    : copies === 1 ? "A key's hash picks its partition. Each partition has one owner."
    : "A key's hash picks its partition. Partitions are sorted here by their owners: the first owner is outermost, and the others are further in.");
}

/**
 * @param {number} epoch
 * @param {import("./api.js").Member[]} now
 */
export async function showRing(epoch, now) {
  members = now;
  if (epoch !== layout.epoch) {
    layout = { ...(await ask("ring")), epoch };
    drawBands();
  }
  draw();
}

/** @param {import("./api.js").Place | undefined} at the location of the selected key */
export function markKey(at) {
  place = at;
  draw();
}

for (const area of [find("#ring svg"), find("#members tbody")]) {
  area.addEventListener("pointerover", ({ target }) => {
    pointedAt = /** @type {Element} */ (target).closest("[data-id]")?.getAttribute("data-id") ?? undefined;
    draw();
  });
  area.addEventListener("pointerleave", () => {
    pointedAt = undefined;
    draw();
  });
}
