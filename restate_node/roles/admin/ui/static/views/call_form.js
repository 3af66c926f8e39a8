// Calls a handler, and shows the same call for curl.
//
// The form sends the call and then watches the invocation. So a handler that fails shows its
// error at once, where a waiting request would only hang. Each call gets an idempotency key, so
// that neither the browser nor the user repeats it after a lost answer.

import { filled, keepInHistory, search, toInvocation } from "../address.js";
import { newKey, request, Unreachable } from "../api.js";
import { h } from "../dom.js";
import { shellWord, utf8 } from "../format.js";
import { formatOf, readHistory, readPayloads } from "../journal.js";
import { jsonError } from "../json.js";
import { example, violations } from "../json_schema.js";
import { hasPreview, payloadBlock, previewPath, translate } from "../payloads.js";
import { refresh } from "../poller.js";
import { mayCall, session } from "../session.js";
import { explanation, readReasons } from "../status.js";
import {
  bound,
  card,
  checkbox,
  failure,
  field,
  input,
  link,
  muted,
  notice,
  pre,
  snippet,
  submit,
  task,
} from "../widgets.js";

const MISTAKES_MAX = 5;
const pretty = (value) => JSON.stringify(value, null, 2);

/** What a handler takes as its input. */
function inputOf(service, handler) {
  const schema = handler.input_json_schema;
  const rounded = schema && JSON.parse(pretty(schema)); // Raw numbers cannot be compared.
  const type = contentTypeOf(handler);
  const format = { service: service.name, handler: handler.name, side: "input" };
  const isEncoded = hasPreview(format);
  const isJson = isEncoded || /json/i.test(handler.input_description);
  // A handler for raw bytes may name JSON too, as the default of its SDK. It has no real schema.
  const isTyped = isEncoded || schema instanceof Object;
  const template = schema && isJson ? pretty(example(schema)) : "";
  return { rounded, type, format, isEncoded, isJson, isTyped, template };
}

function mistakesIn(body, { rounded, type, isJson }) {
  if (!isJson || !type) return [];
  const json = body || "null"; // SDKs give a handler that, or its like, for no input.
  const error = jsonError(json);
  return error ? [error] : violations(JSON.parse(json), rounded).slice(0, MISTAKES_MAX);
}

export function callForm() {
  const form = { body: "", ...history.state?.call };
  /** The form as it was last sent, or as it began. */
  let settled = { ...form };
  let service, handler, takes;
  let sent = null;
  /** The call that has no answer yet, with its idempotency key. */
  let unanswered = null;

  /** A registration may change the handler while the form is open. What is typed stays. */
  function follow(latestService, latestHandler) {
    if (latestHandler === handler) return;
    const isUntouched = form.body === (takes?.template ?? "");
    [service, handler] = [latestService, latestHandler];
    takes = inputOf(service, handler);
    if (isUntouched) form.body = settled.body = takes.template;
  }

  const bodyText = () => (takes.type && form.body) || undefined;

  const call = () => ({
    target: {
      service: service.name,
      key: service.ty === "Service" ? undefined : (form.key ?? ""),
      handler: handler.name,
      ...filled({ scope: form.scope, delay: form.delay }),
    },
    headers: filled({
      "content-type": bodyText() && takes.type,
      "idempotency-key": form.idempotencyKey,
      "x-restate-limit-key": form.limitKey,
    }),
    body: bodyText(),
  });

  const sending = task(async () => {
    const { target, headers, body } = call();
    sent = null;
    if (/^\s*\d+\s*$/.test(target.delay)) throw new Error("Give the delay a unit, as in 10s.");
    const typed = JSON.stringify(call());
    if (unanswered?.typed !== typed) unanswered = { typed, key: newKey() };
    if (handler.ty !== "Workflow") headers["idempotency-key"] ??= unanswered.key;
    const sentForm = { ...form };
    keepInHistory({ call: sentForm });
    const content = body && takes.isEncoded ? await translate("encode", takes.format, body) : body;
    const options = { headers: asBytes(headers) };
    sent = await request("POST", `ui/api/send${search(target)}`, content, options);
    [unanswered, settled] = [null, sentForm];
    refresh();
  });

  async function load() {
    const watched = sent;
    if (!watched || watched.output) return;
    const history = await readHistory(watched.invocationId, watched.history);
    Object.assign(watched, { history, reasons: await readReasons(watched.invocationId) });
    const output = history?.steps.find(({ verb }) => verb === "output");
    if (!output || !history.invocation.completed_at) return;
    const [payload] = await readPayloads(output);
    watched.output = [payload, formatOf(history.invocation, output, payload)];
  }

  function render(latestService, latestHandler) {
    follow(latestService, latestHandler);
    const { type, format, isEncoded, isTyped } = takes;
    const found = mistakesIn(form.body, takes);
    const isBlocked = isTyped && found.length > 0 && !form.isUnchecked;
    return card(
      `Call ${handler.name}`,
      null,
      h(
        "form.body.stack",
        { onsubmit: sending.run },
        handler.documentation && h("p", handler.documentation),
        service.ty !== "Service" &&
          input("Key", form, "key", {
            required: true,
            placeholder: "Which object or workflow, such as anna",
          }),
        type &&
          field(
            isEncoded
              ? `Input (as JSON, which the service encodes as ${type})`
              : `Input (${handler.input_description})`,
            h("textarea", {
              ...bound(form, "body"),
              rows: Math.min(14, form.body.split("\n").length + 1),
            }),
          ),
        found.length > 0 &&
          notice(
            "warn",
            found.map((text) => h("p", text)),
            isTyped && checkbox("Send it anyway", form, "isUnchecked"),
          ),
        h(
          ".fields",
          handler.ty !== "Workflow" &&
            input("Idempotency key", form, "idempotencyKey", { placeholder: "A random one" }),
          input("Delay", form, "delay", { placeholder: "None, or 10s, 5m" }),
          input("Scope", form, "scope", { placeholder: "None" }),
          (form.scope || form.limitKey) &&
            input("Limit key", form, "limitKey", { placeholder: "None" }),
        ),
        !handler.public && notice("quiet", "This handler is private: only services can call it."),
        h(
          "fieldset",
          { disabled: isBlocked || !handler.public || !mayCall(service.name) },
          submit("Call", sending),
        ),
        failure(sending.error),
        sending.error instanceof Unreachable &&
          h("p", "The call may have been made. Call again, unchanged: that makes no second one."),
        sent && outcome(sent),
        hasIngressPort() &&
          h(
            "div",
            h("small", "The same call in a terminal"),
            snippet(curl(call(), isEncoded && format)),
          ),
        schemas(handler),
      ),
    );
  }

  const hasDraft = () => Object.keys(filled(form)).some((name) => form[name] !== settled[name]);
  return { load, render, hasDraft };
}

/** A browser sends each character of a header as one byte. The ingress reads UTF-8. */
const asBytes = (headers) =>
  Object.fromEntries(
    Object.entries(headers).map(([name, text]) => [name, String.fromCharCode(...utf8(text))]),
  );

/** An embedded node has none, unless its program asks for one. */
const hasIngressPort = () => !/:0\/?$/.test(session.version.ingress_endpoint ?? "");

function contentTypeOf({ input_description: description }) {
  if (description === "none") return null;
  return description.match(/[\w.+-]+\/[\w.+-]+/)?.[0] ?? "application/json";
}

const outcome = ({ invocationId, status, reasons, output }) =>
  h(
    ".stack",
    status === "PreviouslyAccepted" &&
      notice("quiet", "This call was made before. You see that invocation."),
    reasons?.chain.length
      ? explanation(reasons)
      : muted(reasons ? "It has ended, and is not retained." : "Sent…"),
    output?.[0].bytes && output[0].title !== "Failure" && payloadBlock(...output),
    h("p", link(toInvocation(invocationId), "Open the invocation")),
  );

function schemas({ input_json_schema, output_json_schema }) {
  const part = (title, schema) => schema && h("div", h("small", title), pre(pretty(schema)));
  const parts = [part("Input", input_json_schema), part("Output", output_json_schema)];
  return parts.some(Boolean) && h("details", h("summary", "JSON schemas"), h(".columns", parts));
}

function curl({ target: { service, key, handler, scope, delay }, headers, body }, format) {
  const ingress = (session.version.ingress_endpoint ?? "http://localhost:8080").replace(/\/$/, "");
  const names = key === undefined ? [service, handler] : [service, key || "KEY", handler];
  const segments = scope
    ? ["restate", "scope", scope, delay ? "send" : "call", ...names]
    : [...names, ...(delay ? ["send"] : [])];
  const url = `${ingress}/${segments.map(encodeURIComponent).join("/")}${search({ delay })}`;
  const data = body ? `--data-raw ${shellWord(body)}` : "-X POST";
  const encoder = body && format && new URL(`../${previewPath("encode", format)}`, location).href;
  const token = session.cluster.user ? ' -H "Authorization: Bearer $RESTATE_AUTH_TOKEN"' : "";
  return [
    ...(encoder ? [`curl -fsS ${shellWord(encoder)}${token} ${data} |`] : []),
    `curl ${/^\.\.?$/.test(key) ? "--path-as-is " : ""}${shellWord(url)}${token}`,
    ...Object.entries(headers).map(([name, value]) => `-H ${shellWord(`${name}: ${value}`)}`),
    encoder ? "--data-binary @-" : data,
  ].join(" \\\n  ");
}
