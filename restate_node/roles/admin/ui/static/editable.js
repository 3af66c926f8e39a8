// Turns stored bytes into the content of a text area, and back. Only what the user types changes.

import { decode, fromHex, textOf, toHex, utf8 } from "./format.js";
import { edited, jsonError } from "./json.js";

/** Stands for a carriage return, which a text area would drop. */
export const RETURN_SIGN = "␍";

/** Returns {kind, text}, as `decode` does. */
export function editable(bytes) {
  const { kind, text } = decode(bytes);
  if (kind !== "text") return { kind, text };
  if (text.includes(RETURN_SIGN)) return { kind: "bytes", text: toHex([...bytes]) };
  return { kind, text: text.replaceAll("\r", RETURN_SIGN) };
}

/** `old` is {kind, text, bytes} before the edit, if any. Throws if the text is not of its kind. */
export function bytesOf({ kind, text }, old) {
  if (old?.text === text && old.kind === kind) return old.bytes;
  if (kind === "text") return [...utf8(text.replaceAll(RETURN_SIGN, "\r"))];
  if (kind === "bytes") {
    if (!/^(\s*[0-9a-f]{2})*\s*$/i.test(text)) throw new Error("Write two hex digits per byte.");
    return fromHex(text);
  }
  if (jsonError(text)) throw new Error(jsonError(text));
  return [...utf8(edited(text, old?.kind === "JSON" ? textOf(old.bytes) : undefined))];
}
