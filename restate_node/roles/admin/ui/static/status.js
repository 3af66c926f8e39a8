// The status of an invocation as a word, and the node's reason for it as a sentence.

import { search, to, toInvocation } from "./address.js";
import { inTurn, request, Sql } from "./api.js";
import { h } from "./dom.js";
import { count, duration, firstLine } from "./format.js";
import { session } from "./session.js";
import { badge, due, link, notice } from "./widgets.js";

const RECONCILER = "release keeper";
const CHECKS = ["replay check", "replay check of a wait"];
const DEPLOYS = {
  connect: "replace its workers with a new version",
  embedded: "restart the application",
};
const STATUSES = {
  scheduled: ["quiet", "Scheduled"],
  pending: ["quiet", "Queued"],
  ready: ["busy", "Ready"],
  running: ["busy", "Running"],
  suspended: ["quiet", "Suspended"],
  "backing-off": ["warn", "Retrying"],
  paused: ["bad", "Paused"],
  succeeded: ["good", "Succeeded"],
  failed: ["bad", "Failed"],
  killed: ["quiet", "Killed"],
  cancelled: ["quiet", "Cancelled"],
};

/** Killed, or cancelled and ended with 409, as in `selections.py`. That is no failure. */
const isStopped = (row) => row.stop_reason && row.completion_failure?.startsWith("[409]");

/** The node's condition for "retrying". Select it as `is_retrying` with each invocation. */
export const retrying = () => new Sql(`(${session.cluster.retrying_sql})`);

export const shownStatus = ({ status, is_retrying }) => (is_retrying ? "backing-off" : status);

/** Returns {counts, endings} of all invocations, or of a service or a handler. */
export const readCounts = (selection) => inTurn(() => request("POST", "ui/api/counts", selection));

const stateOf = (row) =>
  isStopped(row)
    ? row.stop_reason
    : ({ success: "succeeded", failure: "failed" }[row.completion_result] ?? shownStatus(row));

/** The failure of an invocation, or of its last attempt. */
export const failureOf = (row) =>
  isStopped(row) ? undefined : (row.completion_failure ?? row.last_failure);

export const failureLine = (invocation) =>
  failureOf(invocation) && h("code.line", firstLine(failureOf(invocation)));

const statusOf = (invocation) => STATUSES[stateOf(invocation)] ?? ["quiet", invocation.status];
export const statusBadge = (invocation) => badge(...statusOf(invocation));
export const invocationLink = ({ id, target, job_name: name }) =>
  link(toInvocation(id), name ? `${target} (${name})` : target);

/** The node's `ExplainInvocationResponse`. Its chain is empty for an unknown invocation. */
export const readReasons = async (id) => ({
  chain: [],
  ...(await request("POST", `ui/api/why${search({ id })}`)),
});

/** "This invocation waits for the key a, held by X, which has failed 3 times: …" */
export function explanation({ chain, is_deadlock }) {
  // A call with a scope waits for its next attempt as `ready`.
  chain = chain.map((one) =>
    one.status === "ready" && one.next_attempt_at_ms ? { ...one, status: "backing-off" } : one,
  );
  const blockerOf = ({ blocker: id }) => chain.find((one) => one.id === id) ?? { id, target: id };
  const clauses = chain.map((one, at) => [
    at ? ", which " : "This invocation ",
    clause(one, blockerOf(one)),
  ]);
  return notice(
    is_deadlock ? "bad" : toneOf(chain.at(-1)),
    h("p.why", clauses, "."),
    h("p", is_deadlock ? "These invocations wait for each other: cancel one." : advice(chain[0])),
  );
}

const toneOf = ({ status, failure }) =>
  status === "running" && failure ? "warn" : (STATUSES[status]?.[0] ?? "quiet");

function advice({ status, failure, is_cancelled, newer_deployment, deployment_scheme, operator }) {
  if (is_cancelled)
    return "It was cancelled, but its handler has not ended yet. Kill ends it at once.";
  if (!["paused", "backing-off"].includes(status)) return null;
  if (status === "paused" && operator === RECONCILER)
    return "It continues by itself when its version has a worker, or a later version fits.";
  if (newer_deployment)
    return "It does not use the newer deployment until you choose it under Resume or Attempt now.";
  if (status === "paused" && CHECKS.includes(operator))
    return "The changed code does not fit its journal. Undo the change and resume, or kill it.";
  const next = status === "paused" ? "resume" : "wait, or start an attempt now";
  const deploy = DEPLOYS[deployment_scheme] ?? "run the service at the same address";
  return failure && `Fix the cause, and ${deploy}. Then ${next}.`;
}

/** Names the operator, except for a caller without a token, whose address is among the details. */
const byWhom = ({ operation, operator }, verb) =>
  operation === verb && !operator.startsWith("anonymous@") ? ` by ${operator}` : "";

/** Integers of 64 bits arrive as strings. */
function clause(one, blocker) {
  const { failure, failed_step: step } = one;
  const error = [step && [" in the step ", h("strong", step)], ": ", quote(failure)];
  switch (one.status) {
    case "scheduled":
      return ["starts ", due(Number(one.starts_at_ms))];
    case "pending":
    case "ready":
      return one.held_key === undefined
        ? queueClause(one)
        : ["waits for the key ", h("strong", one.held_key), ", held by ", invocationLink(blocker)];
    case "backing-off":
      return [
        `has failed ${times(Number(one.failures_in_step ?? one.attempts))}`,
        error,
        ". The next attempt is due ",
        due(Number(one.next_attempt_at_ms)),
      ];
    case "paused":
      return failure
        ? ["is paused after a failure", error]
        : `was paused${byWhom(one, "pause") || " by an operator"}, and waits until you resume it`;
    case "succeeded":
      return `succeeded after ${duration(one.ended_at_ms - one.created_at_ms)}`;
    case "failed":
      return ["failed, and gets no further attempt: ", quote(failure)];
    case "killed":
      return `was killed${byWhom(one, "kill")}, and has undone nothing`;
    case "cancelled":
      return `was cancelled${byWhom(one, "cancel")}`;
    default:
      if (one.status === "running" && failure) return ["is running again after a failure", error];
      if (one.waits) return waitClause(one);
      if (one.status === "suspended") return queueClause(one);
      return "is running";
  }
}

const times = (number) => (number === 1 ? "once" : count(number, "time"));
const quote = (failure) => h("code", firstLine(failure).replace(/\.$/, ""));

/** The node puts names between backticks. Those of the invocation's limits become links. */
function queueClause({ waits_for = "its turn", limit_path }) {
  const isLimit = (name) => limit_path && `${limit_path}/`.startsWith(`${name}/`);
  const part = (name, at) => (at % 2 && isLimit(name) ? link(to("flow", { name }), name) : name);
  return ["waits for ", waits_for.split("`").map(part)];
}

function waitClause({ waits, waits_total, blocker }) {
  const wait = waits.find((one) => blocker && one.invocation === blocker) ?? waits[0];
  const signal = waits.find(({ kind }) => ["signal", "awakeable"].includes(kind));
  if (wait.kind === "timer")
    return [
      signal ? ["waits for ", nameOf(signal), " or a timer"] : "sleeps",
      ", and wakes ",
      due(Number(wait.due_at_ms)),
    ];
  if (wait.kind === "step") return ["runs ", nameOf(wait)];
  if (wait === signal)
    return ["waits for ", nameOf(wait), ", which another handler or a client must complete"];
  const others = waits_total > 1 && `${count(waits_total - 1, "other step")} and `;
  return ["waits for ", others, nameOf(wait)];
}

function nameOf({ kind, name, invocation }) {
  if (invocation) return invocationLink({ id: invocation, target: name ?? invocation });
  if (kind === "awakeable") return "an awakeable";
  return name ? [`the ${kind} `, h("strong", name)] : `a ${kind}`;
}
