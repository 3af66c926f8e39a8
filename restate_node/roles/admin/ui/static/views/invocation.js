// One invocation: why it is where it is, its journal as a timeline, and what can be done to it.

import { actionButtons, FORGOTTEN } from "../actions.js";
import { to, toInvocation, toService } from "../address.js";
import { rerunButtons } from "../bulk_actions.js";
import { h } from "../dom.js";
import { shortId } from "../format.js";
import { formatOf, objectOf } from "../journal.js";
import { payloadBlock } from "../payloads.js";
import { deploymentName } from "../session.js";
import { explanation, failureOf, readReasons, statusBadge } from "../status.js";
import { card, empty, facts, heading, link, loading, localTime, muted, pre } from "../widgets.js";
import { Stream } from "./stream.js";
import { Timeline } from "./timeline.js";

export function invocationView(id) {
  const timeline = new Timeline(id);
  const stream = new Stream(id);
  let reasons, target;

  async function load() {
    await timeline.load();
    if (timeline.history) stream.follow();
    target ??= timeline.history?.invocation.target;
    reasons = timeline.history ? await readReasons(id) : { chain: [] };
  }

  function render() {
    if (!reasons) return loading();
    if (!timeline.history)
      return [heading(target ?? "Invocation", h("code", id)), h(".card", absence(!!target))];
    const { invocation } = timeline.history;
    const error = !invocation.completed_at && failureOf(invocation);
    return [
      heading(
        [invocation.target, " ", statusBadge(invocation)],
        h("code", id),
        rerunButtons(invocation),
        actionButtons(invocation),
      ),
      reasons.chain.length > 0 && explanation(reasons),
      inputAndOutput(timeline.history),
      stream.render(),
      card("Timeline", "Open a row for all its data", timeline.render(reasons.chain)),
      error &&
        error.includes("\n") &&
        card("Last failure", invocation.last_failure_error_code, h(".body", pre(error))),
      card("Details", null, h(".body", details(invocation))),
    ];
  }

  return { title: shortId(id), load, render, close: () => stream.close() };
}

function inputAndOutput({ invocation, input, steps }) {
  const { completed_at, completion_failure } = invocation;
  function block(step) {
    const payload = step?.entries[0].payload;
    if (!payload) return null;
    return payload.bytes
      ? payloadBlock(payload, formatOf(invocation, step, payload))
      : muted("Open its row in the timeline.");
  }
  const output = steps.find(({ verb }) => verb === "output");
  const absent = (text) => muted(completed_at ? "Not retained" : text);
  return h(
    ".columns.payloads",
    card("Input", null, h(".body", block(input) ?? absent("Shown when the handler begins"))),
    card(
      failureOf(invocation) && completed_at ? "Failure" : "Output",
      null,
      h(
        ".body",
        completion_failure ? pre(completion_failure) : (block(output) ?? absent("None yet")),
      ),
    ),
  );
}

const absence = (wasSeen) =>
  empty(
    wasSeen ? "It has ended, and is not retained" : "The cluster does not have this invocation",
    wasSeen
      ? `${FORGOTTEN} `
      : "It was purged, it ended before it began, its retention is over, or the id is wrong. ",
    link(to("invocations"), "Show all invocations"),
  );

const operation = ({ operation: verb, by, at_ms }) =>
  h("div", `${verb} by ${by}, `, localTime(new Date(at_ms).toISOString()));

function details(invocation) {
  const { invoked_by_id: caller, restarted_from: former, completed_at, limit_key } = invocation;
  const successor = invocation.restarted_as;
  const { service, key, scope } = objectOf(invocation);
  const deployment = invocation.pinned_deployment_id ?? invocation.last_attempt_deployment_id;
  const operations = JSON.parse(invocation.operations_json ?? "[]");
  return facts({
    Service: link(toService(service, invocation.target_handler_name), service),
    "State of the key":
      key !== undefined && link(to("state", { service, key, scope }), key || "(empty)"),
    Scope: scope && link(to("invocations", { scope }), scope),
    "Limit key": limit_key && link(to("flow", { name: `${scope}/${limit_key}` }), limit_key),
    "Called by": caller
      ? link(toInvocation(caller), invocation.invoked_by_target)
      : !former && invocation.invoked_by,
    "Restart of":
      former === invocation.id
        ? "a failed run of this key, which it has replaced"
        : former && link(toInvocation(former), shortId(former)),
    "Restarted as": successor && link(toInvocation(successor), shortId(successor)),
    "Idempotency key": invocation.idempotency_key,
    Deployment: deploymentName(deployment),
    Created: localTime(invocation.created_at),
    Completed: completed_at && localTime(completed_at),
    Operators: operations.length > 0 && operations.map(operation),
    Trace: invocation.trace_id,
  });
}
