// Reads, shows and edits the JSON of users. It works on tokens, because JSON.parse rounds numbers
// and moves the keys that look like integers.

import { keptItems } from "./diff.js";

const SPACED_TOKEN = /\s*(?:"[^"\\]*(?:\\.[^"\\]*)*"|\{\}|\[\]|[{}[\],:]|[^\s{}[\],:]+)/g;
const ESCAPES = /(?:\\u[\da-fA-F]{4})+|\\./g;
const INVISIBLE = /[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}]/gu;
const INDENT_MAX = 20;

/** Each token with the white space before it. */
const spacedTokens = (json) => json.trimEnd().match(SPACED_TOKEN);
const tokens = (json) => spacedTokens(json).map((token) => token.trimStart());
const nesting = (token) => /^[{[]$/.test(token) - /^[}\]]$/.test(token);

export function jsonError(text) {
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return `This is not JSON (a text needs "double quotes"): ${error.message}`;
  }
}

/** A number that JavaScript would write differently becomes raw JSON, in browsers that can. */
export const parseExactly = (json) =>
  JSON.parse(json, (_, value, context) =>
    typeof value === "number" && context && String(value) !== context.source
      ? JSON.rawJSON(context.source)
      : value,
  );

/** The value of each member with this name stays JSON text. */
export function parseExcept(name, json) {
  const [all, kept] = [tokens(json), []];
  for (let at = 0; at < all.length; at++) {
    const start = at;
    const isValue = all[at - 1] === ":" && all[at - 2] === JSON.stringify(name);
    if (isValue) for (let depth = nesting(all[at]); depth > 0;) depth += nesting(all[++at]);
    kept.push(isValue ? JSON.stringify(all.slice(start, at + 1).join("")) : all[at]);
  }
  return JSON.parse(kept.join(""));
}

/** The JSON of an object whose values are JSON texts. An entry is [name, text]. */
export const objectText = (entries) =>
  `{${entries.map(([name, text]) => `${JSON.stringify(name)}:${text}`)}}`;

/** Letters in place of their escapes, also in the mere start of a JSON text. */
export function unescaped(json) {
  const escape = (letter) => `\\u${letter.charCodeAt(0).toString(16).padStart(4, "0")}`;
  const letters = (escapes) => JSON.stringify(JSON.parse(`"${escapes}"`)).slice(1, -1);
  return json.replace(ESCAPES, (found) =>
    found.length > 2 ? letters(found).replace(INVISIBLE, escape) : found,
  );
}

/** The start of a text, without the part of an escape or of a pair of escapes at its end. */
export const withoutCutEscape = (start) =>
  start.replace(/(?:\\ud[89ab]\w\w)?(?:\\(?:u\w{0,3})?)?$|(\\.)/gi, "$1");

/** JSON for people: indented, and with its letters. */
export function readable(json) {
  let depth = 0;
  const line = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
  const place = (token) => {
    const step = nesting(token);
    depth += step;
    if (step > 0 || token === ",") return token + line();
    if (step < 0) return line() + token;
    return token === ":" ? ": " : unescaped(token);
  };
  return tokens(json).map(place).join("");
}

/** Applies an edit of `readable(stored)` to `stored`: untouched tokens stay as they are written. */
export function edited(text, stored = "null") {
  const [before, after] = [spacedTokens(stored), tokens(text)];
  const shown = before.map((token) => unescaped(token.trimStart()));
  const spellings = new Map(shown.map((token, at) => [token, before[at].trimStart()]));
  const kept = keptItems(shown, after);
  const firstChange = after.findIndex((token, at) => token !== shown[at]);
  const shift = before.length - after.length;
  const written = (token, at) => {
    const former = kept.get(at) ?? (at < firstChange ? at : at + shift);
    if (token === shown[former]) return before[former];
    return (shift ? "" : before[at].match(/^\s*/)[0]) + (spellings.get(token) ?? token);
  };
  return after.map(written).join("") + stored.slice(stored.trimEnd().length);
}
