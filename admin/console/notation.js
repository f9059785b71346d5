// The notation for keys and values, on the page and in its fields. Plain text stands for itself. Anything else is
// written as a Go string literal, such as "id\xff\n". Text that looks like such a literal is quoted too, so that no two
// values look the same.

/** @typedef {import("./api.js").Bytes} Bytes */

/** Matches the literals that are either empty or contain an escape. */
const literal = /^"(.*\\.*)?"$/s;
/** Matches the spaces that a reader would overlook or miscount. */
const unclearSpaces = /^ | $| {2}/;
/** Matches the white space that a reader would overlook, or take for spaces, in a text of several lines. */
const unclearLayout = /^\s|\s$|[ \t]\n|[^\n\t]\t/;
/** Matches the characters that are invisible, change the direction of the text, or look like an ordinary space. */
const unseen = /(?! )[\p{Cc}\p{Cf}\p{Z}\p{Default_Ignorable_Code_Point}\u2800]/gu;
const escapeSequence = /(\\(?:[abfnrtv"\\]|x\p{AHex}{2}|u\p{AHex}{4}|U00(?:0\p{AHex}|10)\p{AHex}{4}))/u;

/** @type {Record<string, string>} */
const charactersByLetter = { a: "\x07", b: "\b", f: "\f", n: "\n", r: "\r", t: "\t", v: "\v", '"': '"', "\\": "\\" };
const lettersByCharacter = new Map(Object.entries(charactersByLetter).map(([letter, c]) => [c, letter]));

/**
 * @param {number} n
 * @param {number} digits
 */
const hex = (n, digits) => n.toString(16).padStart(digits, "0");

/** @param {string} c a character below U+0100, which stands for a byte */
const escapeByte = (c) => `\\${lettersByCharacter.get(c) ?? `x${hex(c.charCodeAt(0), 2)}`}`;

/** @param {string} c */
function escapeCharacter(c) {
  const code = Number(c.codePointAt(0));
  if (code < 0x80) return escapeByte(c);
  return code > 0xffff ? `\\U${hex(code, 8)}` : `\\u${hex(code, 4)}`;
}

/** @param {string} text */
export const escapeUnseen = (text) => text.replace(unseen, escapeCharacter);

/** @param {string} text */
const quote = (text) => `"${escapeUnseen(text.replace(/["\\]/g, escapeByte))}"`;

/**
 * Reports whether a text is the quoted form of a name.
 * @param {string} text
 */
function isQuotedName(text) {
  const inner = /^"(.*)"$/s.exec(text)?.[1];
  return inner !== undefined && (literal.test(text) || unclearSpaces.test(inner));
}

/**
 * Returns the notation for a key or value.
 * @param {Bytes} value
 * @param {boolean} [multiline] lets line breaks, indentation and runs of spaces count as plain text
 */
export function notation(value, multiline) {
  if (typeof value !== "string") return `"${atob(value.base64).replace(/[^ -~]|["\\]/g, escapeByte)}"`;
  const checked = multiline ? value.replace(/[\n\t]/g, "") : value;
  const isVisible = value !== "" && checked.search(unseen) < 0;
  const hasClearSpaces = !(multiline ? unclearLayout : unclearSpaces).test(value);
  return isVisible && hasClearSpaces && !isQuotedName(checked) ? value : quote(value);
}

/** @param {string} text */
const encodeText = (text) => encodeURIComponent(text.toWellFormed());

/** @param {string} sequence a match of escapeSequence */
function encodeEscape(sequence) {
  const letter = sequence[1];
  const digits = sequence.slice(2);
  if (letter === "x") return `%${digits.toUpperCase()}`;
  return encodeText(digits ? String.fromCodePoint(parseInt(digits, 16)) : charactersByLetter[letter]);
}

/**
 * Converts the notation to the value of a URL parameter.
 * @param {string} typed
 */
export function toParameter(typed) {
  if (!isQuotedName(typed)) return encodeText(typed);
  // The pattern captures the escapes, so split returns them at the odd positions.
  const parts = typed.slice(1, -1).split(escapeSequence);
  return parts.map((part, i) => (i % 2 === 1 ? encodeEscape(part) : encodeText(part))).join("");
}

/**
 * Returns a parameter of a URL query, or null if there is none. URLSearchParams would lose bytes that are not UTF-8.
 * @param {string} query
 * @param {string} name
 * @returns {Bytes | null}
 */
export function parameter(query, name) {
  const pair = query.split("&").find((p) => p.split("=")[0] === name);
  if (pair === undefined) return null;
  const encoded = pair.slice(name.length + 1).replaceAll("+", " ");
  try {
    return decodeURIComponent(encoded);
  } catch {
    return { base64: btoa(encoded.replace(/%(\p{AHex}{2})/gu, (_, digits) => String.fromCharCode(parseInt(digits, 16)))) };
  }
}
