// Reads an invocation, and joins the commands of its journal with their results into steps.

import { inScope, query, sql } from "./api.js";
import { fromHex, utf8 } from "./format.js";
import { deploymentOf, serviceNamed } from "./session.js";
import { retrying } from "./status.js";

export const ENTRIES_MAX = 500;
export const EVENTS_MAX = 50;
export const FAILED_STEPS_MAX = 20;
const QUERY_IDS_MAX = 100; // For many more, the node would read all invocations.
const PAYLOAD_BYTES_MAX = 256 * 1024;
const START_BYTES_MAX = 128;
const CANCEL_SIGNAL = 1;

const VERBS = {
  OneWayCall: "send",
  GetEagerState: "get",
  GetLazyState: "get",
  GetEagerStateKeys: "get keys",
  GetLazyStateKeys: "get keys",
  SetState: "set",
  ClearState: "clear",
};

/** The invocation that holds the key of a virtual object, if any. */
export async function readHolder({ service, key, scope }) {
  const locks = await query(sql`select invocation_id from sys_keyed_service_status
    where service_name = ${service} and service_key = ${key}`);
  if (!locks.length) return undefined;
  const ids = locks.map((lock) => lock.invocation_id);
  const [holder] = await query(sql`select *, ${retrying()} as is_retrying from sys_invocation
    where id in ${ids} and ${inScope(scope)}`);
  return holder;
}

/** The invocations behind the open calls among these steps, by their ids. */
export async function readCallees(steps) {
  const ids = steps.filter((step) => step.isOpen && step.callee).map((step) => step.callee);
  const callees = new Map();
  while (ids.length) {
    const rows = await query(sql`select id, status, left(last_failure, 600) as failure
      from sys_invocation where id in ${ids.splice(0, QUERY_IDS_MAX)} order by id`);
    rows.forEach((row) => callees.set(row.id, row));
  }
  return callees;
}

/** The query for the steps and calls that have failed, among the entries before `first`. */
export const failedStepsSql = (id, first) => sql`select index, kind, name, failure, invoked_id
from sys_steps where id = ${id} and index < ${first} and outcome = 'failure' order by index`;

/** The calls of an invocation that are paused or retrying, with the columns of `failedStepsSql`. */
export const readFailingCalls = (id) =>
  query(sql`select target as name, left(last_failure, 600) as failure, id as invoked_id
    from sys_invocation where status in ('running', 'backing-off', 'paused')
    and invoked_by_id = ${id} and last_failure is not null
    order by created_at limit ${FAILED_STEPS_MAX}`);

export const eventsSql = (id) => sql`select * from sys_journal_events
where id = ${id} order by appended_at desc, event_type`;

export const objectOf = (invocation) => ({
  service: invocation.target_service_name,
  key: invocation.target_service_key,
  scope: invocation.scope,
});

/**
 * Returns {invocation, input, steps, events, first, failedBefore}, or null. The steps begin at the
 * entry `first`, and `failedBefore` has earlier ones. Reuses `known` if nothing is new.
 */
export async function readHistory(id, known, entriesMax = ENTRIES_MAX) {
  const [invocation] = await query(sql`select *, ${retrying()} as is_retrying
    from sys_invocation where id = ${id}`);
  if (!invocation) return null;
  const first = Math.max(0, invocation.journal_size - entriesMax);
  const isSame = JSON.stringify(known?.invocation) === JSON.stringify(invocation);
  if (isSame && known.first === first) return known;
  const entries = await query(sql`select id, index, entry_type, name, invoked_id, invoked_target,
    appended_at, entry_lite_json, raw_length, value_length,
    case when entry_type in ('Command: Input', 'Command: Output') then encode(value_start, 'hex')
      else left(encode(value_start, 'hex'), ${2 * START_BYTES_MAX}) end as hex
    from sys_journal where id = ${id} and (index = 0 or index >= ${first})
    and index < ${invocation.journal_size} order by index`);
  const events = await query(sql`${eventsSql(id)} limit ${EVENTS_MAX}`);
  const failedBefore = first
    ? await query(sql`${failedStepsSql(id, first)} limit ${FAILED_STEPS_MAX}`)
    : [];
  const [input, ...later] = stepsOf(entries);
  const steps = input && !first ? [input, ...later] : later;
  // Steps have the numbers of their commands, as in errors. Results and signals have none.
  let number = invocation.journal_commands_size;
  for (const step of steps.toReversed()) if (step.verb !== "signal") step.number = --number;
  return { invocation, first, input, steps, failedBefore, events: events.reverse().map(eventOf) };
}

function stepsOf(entries) {
  const steps = [];
  const byCompletion = new Map();
  for (const entry of entries) {
    const { Command, Notification } = JSON.parse(entry.entry_lite_json);
    const at = Date.parse(entry.appended_at);
    const completion = Notification?.id.CompletionId;
    let step = byCompletion.get(completion);
    if (completion === undefined) {
      step = Notification ? signalOf(Notification) : commandOf(Command, entry);
      steps.push(Object.assign(step, { index: entry.index, start: at, entries: [] }));
      byCompletion.set(step.completion, step);
    } else if (step) {
      Object.assign(step, { end: at, isOpen: false, hasFailed: Notification.result === "Failure" });
    }
    step?.entries.push({ ...entry, payload: payloadOf(entry, step) });
  }
  return steps;
}

const TITLES = { input: "Input", output: "Output", call: "Input", send: "Input", set: "Value" };

/** Its start, as `payloads.js` takes it. */
function payloadOf(entry, { verb, entries, hasFailed }) {
  const { id, index, appended_at, hex, value_length: length } = entry;
  const title = hasFailed ? "Failure" : (!entries.length && TITLES[verb]) || "Result";
  const key = `${id} ${index} ${appended_at}`;
  return { key, title, length, bytes: hex === undefined ? null : fromHex(hex) };
}

/** The format of the input or output of an invocation, or of one that a step calls. */
export function formatOf(invocation, step, { title }) {
  const side = title === "Input" ? "input" : "output";
  if (["call", "send"].includes(step.verb)) {
    const names = step.subject.split("/");
    return { service: names[0], handler: names.at(-1), side };
  }
  if (!["input", "output"].includes(step.verb)) return null;
  const { target_service_name: service, target_handler_name: handler } = invocation;
  return { service, handler, side, deployment: deploymentOf(invocation.pinned_deployment_id)?.id };
}

/** Whether the metadata of the handler, or else of its service, asks tools to hide a step. */
export function hiddenBy({ target_service_name, target_handler_name }) {
  const service = serviceNamed(target_service_name);
  const handler = service?.handlers.find(({ name }) => name === target_handler_name);
  const rule = (name) => {
    const key = `dev.restate.tooling.journal.hidden.${name}`;
    return (handler?.metadata?.[key] ?? service?.metadata?.[key] ?? "").trim();
  };
  const [names, prefix] = [rule("names").split(/\s*,\s*/), rule("name.prefix")];
  return ({ name }) => !!name && (names.includes(name) || (!!prefix && name.startsWith(prefix)));
}

function commandOf(command = { Malformed: {} }, entry) {
  const [[type, fields]] = Object.entries(command);
  const completion = fields.result_completion_id ?? fields.completion_id;
  return {
    verb: VERBS[type] ?? type.replace(/\B[A-Z]/g, " $&").toLowerCase(),
    subject: entry.invoked_target ?? fields.key ?? entry.name,
    name: entry.name,
    callee: entry.invoked_id,
    completion,
    isOpen: completion !== undefined,
    hasFailed: fields.result === "Failure",
  };
}

const signalOf = ({ id, result }) => ({
  verb: "signal",
  subject: id.SignalName ?? (id.SignalIndex === CANCEL_SIGNAL ? "cancel" : "awakeable"),
  hasFailed: result === "Failure",
});

function eventOf(row) {
  const content = JSON.parse(row.event_json);
  return {
    after: row.after_journal_entry_index,
    start: Date.parse(row.appended_at),
    isPause: row.event_type === "Paused",
    error: content.last_failure ?? content,
    failures: row.failure_count,
  };
}

/** The payloads of a step, each with its `raw` entry. A large one keeps only its start. */
export async function readPayloads(step) {
  const payloads = [];
  for (const { id, index, raw_length, payload } of step.entries) {
    const [row] =
      raw_length > PAYLOAD_BYTES_MAX
        ? []
        : await query(
            sql`select entry_json from sys_journal where id = ${id} and index = ${index}`,
          );
    const bytes = row && bytesIn(JSON.parse(row.entry_json));
    payloads.push({
      ...payload,
      raw: row?.entry_json,
      ...(bytes && { bytes, length: bytes.length }),
    });
  }
  return payloads;
}

function bytesIn(content) {
  if (content?.constructor !== Object) return undefined;
  if (content.Failure) return utf8(content.Failure.message);
  const name = ["payload", "parameter", "value", "Success"].find((one) =>
    Array.isArray(content[one]),
  );
  return name ? content[name] : Object.values(content).map(bytesIn).find(Boolean);
}
