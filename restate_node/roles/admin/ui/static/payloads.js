// Shows payloads. If a handler has a format of its own, its service can translate that to JSON.
//
// A payload is {title, bytes, length}, and `bytes` may be only its start. A format is
// {service, handler, side, deployment}, where `side` is input or output.

import { search } from "./address.js";
import { request } from "./api.js";
import { h, redraw } from "./dom.js";
import { decode, size } from "./format.js";
import { withoutCutEscape } from "./json.js";
import { serviceNamed } from "./session.js";
import { muted, pre } from "./widgets.js";

const START_CHARACTERS_MAX = 120;
const RETRY_MS = 10_000;
const previews = new Map();
addEventListener("hashchange", () => previews.clear());

export const hasPreview = ({ service, handler, side }) =>
  serviceNamed(service)?.metadata?.[`dev.restate.serde.preview.${handler}/${side}`] === "true";

export const previewPath = (direction, { service, handler, side, deployment }) =>
  `internal/services/${encodeURIComponent(service)}/serdes/${direction}/` +
  `${encodeURIComponent(handler)}/${side}${search({ deployment })}`;

/** Returns the bytes of the service's answer. */
export const translate = (direction, format, body) =>
  request("POST", previewPath(direction, format), body, { wantsBytes: true });

/** Asks the service once, and again some time after a failure. */
function previewOf({ key, bytes }, format) {
  if (!previews.has(key) || previews.get(key).retryAt < Date.now()) {
    const preview = { ...previews.get(key), retryAt: Infinity };
    previews.set(key, preview);
    translate("decode", format, Uint8Array.from(bytes))
      .then((json) => Object.assign(preview, { text: decode(json).text, error: null }))
      .catch((error) => Object.assign(preview, { error, retryAt: Date.now() + RETRY_MS }))
      .finally(redraw);
  }
  return previews.get(key);
}

export function payloadBlock(payload, format) {
  const { title, bytes, length } = payload;
  if (!length) return muted("Empty");
  const isCut = bytes.length < length;
  const isOwn = !isCut && title !== "Failure" && format && hasPreview(format);
  const { text, error } = isOwn ? previewOf(payload, format) : {};
  const note = isCut
    ? `The first ${size(bytes.length)} of ${size(length)}`
    : text
      ? `${size(length)}, decoded by the service`
      : error && `As stored, because ${error.message}`;
  const shown = isCut ? withoutCutEscape(decode(bytes, true).text) : (text ?? decode(bytes).text);
  return h(".payload", pre(shown), note && h("small", note));
}

/** The start of a payload, on one line. */
export function startOf({ bytes, length }) {
  const text = decode(bytes, true).text.replace(/\r\n?|\n/g, "↵");
  const isCut = bytes.length < length || text.length > START_CHARACTERS_MAX;
  return text.slice(0, START_CHARACTERS_MAX) + (isCut ? "…" : "");
}
