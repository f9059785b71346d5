// Helpers that create and update DOM elements. Strings are always inserted as text, never as HTML.

/** @typedef {Node | string | false | null | undefined} Child */
/** @typedef {Record<string, string | number | boolean | null | undefined | ((event: any) => void)>} Attributes */

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes | null | undefined} attributes
 * @param {(Child | Child[])[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (typeof value === "function") element.addEventListener(name.replace(/^on/, ""), value);
    else if (value !== false && value != null) element.setAttribute(name, value === true ? "" : String(value));
  }
  for (const child of children.flat()) if (child) element.append(child);
  return element;
}

/**
 * Makes an HTML element. Attributes and children that are false or missing are left out.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes | null} [attributes]
 * @param {...(Child | Child[])} children
 */
export function h(tag, attributes, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/**
 * Makes an SVG element.
 * @param {string} tag
 * @param {Attributes | null} [attributes]
 * @param {...(Child | Child[])} children
 */
export function svg(tag, attributes, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * Returns the element of index.html that matches the selector, or throws if there is none.
 * @template {Element} [E=HTMLElement]
 * @param {string} selector
 * @returns {E}
 */
export function find(selector) {
  const element = document.querySelector(selector);
  if (!element) throw new Error(`the page has no ${selector}`);
  return /** @type {E} */ (element);
}

/**
 * Updates a parent to have these children, changing only what differs, so that the focus, selection and screen reader
 * position survive a refresh. Event listeners are not copied to reused elements.
 * @param {Element} parent
 * @param {...(Child | Child[])} children
 */
export function show(parent, ...children) {
  const wanted = children.flat().flatMap((c) => (!c ? [] : typeof c === "string" ? new Text(c) : c));
  wanted.forEach((next, i) => {
    const old = parent.childNodes[i];
    if (!old) parent.append(next);
    else if (old.nodeName !== next.nodeName) old.replaceWith(next);
    else if (old instanceof Element && next instanceof Element) copy(next, old);
    else if (old.nodeValue !== next.nodeValue) old.nodeValue = next.nodeValue;
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
}

/**
 * @param {Element} from
 * @param {Element} to
 */
function copy(from, to) {
  for (const name of to.getAttributeNames()) if (!from.hasAttribute(name)) to.removeAttribute(name);
  for (const { name, value } of from.attributes) if (to.getAttribute(name) !== value) to.setAttribute(name, value);
  show(to, [...from.childNodes]);
}

/**
 * Draws a horizontal stacked bar. It is decorative, because adjacent text contains the same information.
 * @param {number} whole
 * @param {[amount: number, colour: string][]} parts
 */
export function bar(whole, parts) {
  let x = 0;
  const rects = parts.map(([amount, colour]) => {
    const width = amount > 0 && whole > 0 ? Math.max(0.8, (100 * amount) / whole) : 0;
    x += width;
    return svg("rect", { class: colour, x: `${(x - width).toFixed(1)}%`, width: `${width.toFixed(1)}%`, height: "100%" });
  });
  return svg("svg", { class: "bar", "aria-hidden": "true" }, rects);
}
