// Numbers, durations and payloads as text.

import { jsonError, readable, unescaped } from "./json.js";

export const number = (value) => value.toLocaleString("en", { maximumFractionDigits: 1 });
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
export const sum = (values) => values.reduce((total, value) => total + value, 0);
export const shortId = (id) => `${id.slice(0, 8)}…${id.slice(-5)}`;

/** Of a failure. The default code is left out, because it looks like an answer of the service. */
export const firstLine = (text = "") =>
  withDifferences(text).match(/^(?:\[500(?: Internal)?\] )?(.{0,300})/)[1];

/** A mismatch begins with its list of differences, as in `failure_messages.py`. */
function withDifferences(text) {
  const [, label, list] = text.match(/^(\[570\b.*?\] )[^]*?(\n ?- .*(?:\n[ -].*)*)/) ?? [];
  if (!list) return text;
  const items = list.split(/\n ?- /).slice(1);
  return label + items.map((item) => item.trim().replace(/\s+/g, " ")).join("; ");
}

const UNITS = Object.entries({ d: 86_400_000, h: 3_600_000, min: 60_000, s: 1000 });

export function duration(ms) {
  const [unit, size] = UNITS.find(([, size]) => ms >= size) ?? ["ms", 1];
  const value = Math.max(0, ms / size);
  return `${number(value < 10 ? value : Math.round(value))}\u00a0${unit}`;
}

/** The node's `PT90.5S` as `1 min 30.5 s`, with all its digits. */
export function exactDuration(text) {
  const [, sign = "", seconds = 0, fraction = ""] = text.match(/^(-?)PT(\d+)(\.\d+)?S$/) ?? [];
  let restMs = BigInt(seconds) * 1000n;
  const parts = UNITS.map(([unit, size]) => {
    const amount = restMs / BigInt(size);
    restMs %= BigInt(size);
    return `${amount}${unit === "s" ? fraction : ""} ${unit}`;
  });
  return sign + (parts.filter((part) => !part.startsWith("0 ")).join(" ") || "0 s");
}

const SIZES = Object.entries({ TiB: 2 ** 40, GiB: 2 ** 30, MiB: 2 ** 20, KiB: 1024 });

export function size(bytes) {
  const [unit, factor] = SIZES.find(([, factor]) => bytes >= factor) ?? ["B", 1];
  return `${number(bytes / factor)}\u00a0${unit}`;
}

export const fromHex = (hex) => (hex.match(/\w\w/g) ?? []).map((pair) => parseInt(pair, 16));
export const toHex = (bytes) => bytes.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");

export const utf8 = (text) => new TextEncoder().encode(text);

/** The text in these bytes, or null. A start may end inside a letter. */
export function textOf(bytes, isStart = false) {
  const decoder = new TextDecoder("utf-8", { ignoreBOM: true, fatal: true });
  try {
    return decoder.decode(Uint8Array.from(bytes), { stream: isStart });
  } catch {
    return null;
  }
}

/** Bytes as JSON if they are JSON, else as text, else in hexadecimal. A start is never JSON. */
export function decode(bytes, isStart = false) {
  const text = textOf(bytes, isStart);
  if (text === null || /[\0-\x08\x0e-\x1f]/.test(text))
    return { kind: "bytes", text: toHex([...bytes]) };
  if (isStart) return { kind: "text", text: /^["{[]/.test(text) ? unescaped(text) : text };
  return jsonError(text) ? { kind: "text", text } : { kind: "JSON", text: readable(text) };
}

export const shellWord = (text) => `'${text.replaceAll("'", "'\\''")}'`;
