// Reads an invocation, and joins the commands of its journal with their results into steps.

import { inScope, query, sql } from "./api.js";
import { decode, size } from "./format.js";

export const ENTRIES_MAX = 500;
const EVENTS_MAX = 50;
const PAYLOAD_BYTES_MAX = 256 * 1024;
export const CANCEL_SIGNAL = 1;

const VERBS = {
  OneWayCall: "send",
  GetEagerState: "get",
  GetLazyState: "get",
  GetEagerStateKeys: "get keys",
  GetLazyStateKeys: "get keys",
  SetState: "set",
  ClearState: "clear",
};

/** The row of an invocation. While it waits in a queue of its scope, `waits_for` says why. */
export async function readInvocation(id) {
  const [row] = await query(sql`select * from sys_invocation where id = ${id}`);
  if (!row?.scope || !["pending", "ready"].includes(row.status)) return row;
  const [entry] = await query(sql`select waits_for from sys_vqueues where entry_id = ${id}`);
  return { ...row, ...entry };
}

/** The invocation that holds the key of a virtual object, if any. */
export async function readHolder({ service, key, scope }) {
  const locks = await query(sql`select invocation_id from sys_keyed_service_status
    where service_name = ${service} and service_key = ${key}`);
  if (!locks.length) return undefined;
  const ids = locks.map((lock) => lock.invocation_id);
  return (
    await query(sql`select * from sys_invocation where id in ${ids} and ${inScope(scope)}`)
  )[0];
}

export const objectOf = (invocation) => ({
  service: invocation.target_service_name,
  key: invocation.target_service_key,
  scope: invocation.scope,
});

/** Returns {invocation, steps, events, first}, or null. Reuses `known` if nothing has happened. */
export async function readHistory(id, known, entriesMax = ENTRIES_MAX) {
  const invocation = await readInvocation(id);
  if (!invocation) return null;
  const first = Math.max(0, invocation.journal_size - entriesMax);
  const isSame = JSON.stringify(known?.invocation) === JSON.stringify(invocation);
  if (isSame && known.first === first) return known;
  const entries = await query(sql`select index, name, invoked_id, invoked_target, appended_at,
    entry_lite_json, raw_length from sys_journal where id = ${id} and index >= ${first}
    order by index`);
  const events = await query(sql`select * from sys_journal_events where id = ${id}
    order by appended_at desc, event_type limit ${EVENTS_MAX}`);
  return { invocation, first, steps: stepsOf(entries), events: events.reverse().map(eventOf) };
}

function stepsOf(entries) {
  const steps = [];
  const byCompletion = new Map();
  for (const entry of entries) {
    const { Command, Notification } = JSON.parse(entry.entry_lite_json);
    const at = Date.parse(entry.appended_at);
    const completion = Notification?.id.CompletionId;
    if (completion === undefined) {
      const step = Notification ? signalOf(Notification) : commandOf(Command, entry);
      steps.push(Object.assign(step, { index: entry.index, start: at, entries: [entry] }));
      byCompletion.set(step.completion, step);
    } else if (byCompletion.has(completion)) {
      const step = byCompletion.get(completion);
      Object.assign(step, { end: at, isOpen: false, hasFailed: Notification.result === "Failure" });
      step.entries.push(entry);
    }
  }
  return steps;
}

function commandOf(command = { Malformed: {} }, entry) {
  const [[type, fields]] = Object.entries(command);
  const completion = fields.result_completion_id ?? fields.completion_id;
  return {
    verb: VERBS[type] ?? type.replace(/\B[A-Z]/g, " $&").toLowerCase(),
    subject: entry.invoked_target ?? fields.key ?? entry.name,
    callee: entry.invoked_id,
    wakesAt: fields.wake_up_time,
    completion,
    isOpen: completion !== undefined,
    hasFailed: fields.result === "Failure",
  };
}

const signalOf = ({ id, result }) => ({
  verb: "signal",
  subject: id.SignalName ?? (id.SignalIndex === CANCEL_SIGNAL ? "cancel" : "awakeable"),
  isCancel: id.SignalIndex === CANCEL_SIGNAL,
  hasFailed: result === "Failure",
});

function eventOf(row) {
  const content = JSON.parse(row.event_json);
  return {
    after: row.after_journal_entry_index,
    start: Date.parse(row.appended_at),
    isPause: row.event_type === "Paused",
    error: content.last_failure ?? content,
  };
}

/** Returns [{title, text, raw}]: the payloads of a step, which the list of entries leaves out. */
export async function readPayloads(id, step) {
  const payloads = [];
  for (const { index, raw_length } of step.entries) {
    if (raw_length > PAYLOAD_BYTES_MAX) {
      payloads.push({ title: `Entry ${index}`, text: `${size(raw_length)}: too large to show` });
      continue;
    }
    const rows = await query(
      sql`select entry_json from sys_journal where id = ${id} and index = ${index}`,
    );
    payloads.push(...rows.map(({ entry_json: raw }) => ({ raw, ...payloadIn(JSON.parse(raw)) })));
  }
  return payloads;
}

const PAYLOAD_TITLES = { payload: "Input", parameter: "Input", value: "Value", Success: "Result" };

function payloadIn(content) {
  if (content?.constructor !== Object) return undefined;
  if (content.Failure) return { title: "Failure", text: content.Failure.message };
  const name = Object.keys(PAYLOAD_TITLES).find((name) => Array.isArray(content[name]));
  if (name) return { title: PAYLOAD_TITLES[name], text: decode(content[name]).text || "(empty)" };
  return Object.values(content).map(payloadIn).find(Boolean);
}
