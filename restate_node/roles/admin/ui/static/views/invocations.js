// The live list of invocations. Its filters are the parameters of its address.

import { UNFINISHED } from "../actions.js";
import { filled, remember, to } from "../address.js";
import { all, conditionOf, query, sql } from "../api.js";
import { bulkButtons } from "../bulk_actions.js";
import { h } from "../dom.js";
import { count, duration, number, shortId, sum } from "../format.js";
import { refresh } from "../poller.js";
import { may, now, session } from "../session.js";
import { failureLine, invocationLink, readCounts, retrying, statusBadge } from "../status.js";
import {
  button,
  card,
  empty,
  heading,
  input,
  link,
  loading,
  moment,
  select,
  spaceHint,
  table,
  tag,
  timeInput,
} from "../widgets.js";
import { withAdvice } from "./sql.js";

const PAGE_ROWS = 50;
const ROWS_MAX = 1000;
const HELD_MAX = 100;
const COLUMNS = sql`id, target, job_name, status, scope, limit_key, created_at, completed_at,
  completion_result, left(completion_failure, 300) as completion_failure, stop_reason,
  left(last_failure, 600) as last_failure`;

/** The offered values of the filter `status`, each with the statuses that it counts. */
export const GROUPS = {
  unfinished: UNFINISHED,
  running: ["running"],
  waiting: ["ready", "pending", "suspended", "scheduled"],
  retrying: ["backing-off"],
  paused: ["paused"],
  failed: ["completed"],
  stopped: ["completed"],
  succeeded: ["completed"],
  completed: ["completed"],
};
/** Only the web UI has these groups. The node knows all other values. */
const OWN_GROUPS = ["running", "waiting"];
const ENDINGS = ["failed", "stopped", "succeeded"];
const TONES = { retrying: "warn", paused: "bad" };
const RANGES = [
  ["", "At any time"],
  ["5m", "Last 5 minutes"],
  ["1h", "Last hour"],
  ["1d", "Last 24 hours"],
  ["7d", "Last 7 days"],
  ["between", "Between…"],
];
const UNITS_MS = { m: 60_000, h: 3_600_000, d: 86_400_000 };

/** SQL compares times in nanoseconds, which cover only some centuries. */
const inRange = (time) => ["1970-01-01T00:00:00Z", time, "2200-01-01T00:00:00Z"].sort()[1];

function timeCondition({ created, from, until }) {
  if (created === "between")
    return all(
      from && sql`created_at >= ${inRange(from)}`,
      until && sql`created_at < ${inRange(until)}`,
    );
  const [, amount, unit] = created.match(/^(\d{1,4})([mhd])$/) ?? [];
  if (!unit) throw new Error(`${created} is no time range: choose one under Created.`);
  return sql`created_at >= ${new Date(now() - amount * UNITS_MS[unit]).toJSON()}`;
}

/** The node's `Selection`. Its `where` has the filters for which that has no field. */
function selectionOf({ status, queue, text, created, from, until, ...fields }) {
  const { service, handler, key, deployment, scope, limit_key } = fields;
  const isOwn = OWN_GROUPS.includes(status);
  const where = [
    isOwn && sql`status in ${GROUPS[status]} and not ${retrying()}`,
    created && timeCondition({ created, from, until }),
    queue && sql`vqueue_id = ${queue}`,
    text &&
      sql`(starts_with(id, ${text}) or strpos(lower(concat_ws(' ', target, job_name, scope,
      idempotency_key, last_failure, completion_failure)), lower(${text})) > 0)`,
  ].filter(Boolean);
  const names = { service, handler, key, deployment, scope, limit_key };
  return { ...names, status: isOwn ? undefined : status, where };
}

/**
 * A batch gets the defaults of its action, unless a kind of ending is chosen. Its `deployment`
 * means only the pinned invocations, unlike that of the list.
 */
const forBatch = (selection, condition) =>
  GROUPS[selection.status]?.includes("completed")
    ? selection
    : { ...selection, status: undefined, deployment: undefined, where: [condition] };

/** A filter under the labels of its fields. */
function wordsOf({ text, created, from, until, ...others }) {
  const times = created === "between" ? { from, until } : { created: created && `last ${created}` };
  const entries = Object.entries({ ...others, contains: text, ...times });
  return Object.fromEntries(entries.map(([name, value]) => [capitalized(name), value]));
}

const capitalized = (text) => text[0].toUpperCase() + text.slice(1).replace("_", " ");

/** `rows` is in the address, so that Back returns to a list of the same length. */
export function invocationsView({ rows, ...form }) {
  const limit = /^[1-9]\d*$/.test(rows) ? Math.min(Number(rows), ROWS_MAX) : PAGE_ROWS;
  let wanted = { filter: filled(form), limit };
  let shown = null;
  /** The element around the rows, while the pointer is in it. It reports nothing once it is gone. */
  let pointed = null;

  /** While the user points at the rows or moves through them, they change but stay in place. */
  async function load() {
    const asked = wanted;
    const selection = selectionOf(asked.filter);
    const condition = await conditionOf(selection);
    const isHeld = () =>
      shown?.asked === asked &&
      shown.rows.length > 0 &&
      (pointed?.isConnected || document.activeElement.closest("tbody"));
    const wasHeld = isHeld();
    const byId = wasHeld && shown.rows.length <= HELD_MAX;
    const where = byId ? sql`id in ${shown.rows.map(({ id }) => id)}` : condition;
    const found = await query(sql`select ${COLUMNS}, ${retrying()} as is_retrying
      from sys_invocation where ${where} order by created_at desc, id limit ${asked.limit}`).catch(
      withAdvice("Choose a service, a status or a key."),
    );
    const holds = wasHeld || isHeld();
    const rows = holds
      ? shown.rows.map((row) => found.find(({ id }) => id === row.id) ?? row)
      : found;
    shown = {
      asked,
      rows,
      holds,
      condition,
      selection: forBatch(selection, condition),
      filterWords: wordsOf(asked.filter),
      ...(await survey(asked, rows)),
    };
  }

  function apply() {
    wanted = { filter: filled(form), limit: PAGE_ROWS };
    remember(to("invocations", wanted.filter));
    refresh();
  }

  function showMore() {
    wanted = { ...wanted, limit: Math.min(2 * wanted.limit, ROWS_MAX) };
    remember(to("invocations", { ...wanted.filter, rows: wanted.limit }));
    refresh();
  }

  function statusChoice() {
    function chip(status) {
      const amount = shown?.totals && amountOf(shown.totals, status);
      const label = { "": "all", stopped: "killed or cancelled" }[status] ?? status;
      const choose = () => {
        form.status = status;
        apply();
      };
      return button([capitalized(label), amount && h("b", amount)], choose, {
        class: `chip ${(amount && TONES[status]) || ""}`,
        "aria-pressed": String(status === (form.status ?? "")),
      });
    }
    const statuses = [...new Set(["", ...Object.keys(GROUPS), form.status ?? ""])];
    return h(".actions.choice", { role: "group", "aria-label": "Status" }, statuses.map(chip));
  }

  /** Each keystroke applies. The poller sends one query at a time, for the latest filter. */
  function filters() {
    const services = ["", ...session.services.map(({ name }) => name), form.service ?? ""];
    const isListed = RANGES.some(([range]) => range === (form.created ?? ""));
    const ranges = isListed ? RANGES : [...RANGES, [form.created, `Last ${form.created}`]];
    return h(
      "form.fields",
      { oninput: apply, onsubmit: apply },
      select(
        "Service",
        form,
        "service",
        [...new Set(services)].map((name) => [name, name || "All"]),
      ),
      "handler" in form && input("Handler", form, "handler"),
      "deployment" in form && input("Deployment", form, "deployment"),
      "queue" in form && input("Queue", form, "queue"),
      input("Key", form, "key"),
      input("Scope", form, "scope"),
      input("Limit key", form, "limit_key"),
      input("Contains", form, "text", { placeholder: "Id, target or failure" }),
      select("Created", form, "created", ranges),
      form.created === "between" && [
        timeInput("From", form, "from"),
        timeInput("Until", form, "until"),
      ],
    );
  }

  function list({ asked, rows, holds }) {
    const isFiltered = Object.keys(asked.filter).length > 0;
    if (!rows.length) {
      return h(
        ".card",
        isFiltered
          ? empty(
              "No invocation matches",
              spaceHint(asked.filter.key),
              link(to("invocations"), "Show all invocations"),
            )
          : empty(
              "No invocations yet",
              "Each call appears here. ",
              link(to("services"), "Call a handler"),
            ),
      );
    }
    const isCut = rows.length >= asked.limit;
    const note =
      asked !== wanted ? "Loading…" : holds ? "New rows wait while you are in the list" : "Live";
    return card(
      [isCut && "The newest ", count(rows.length, "invocation")],
      note,
      isFiltered &&
        may("operate") &&
        h(".toolbar.actions.muted", "All that match:", bulkButtons(shown, asked !== wanted)),
      h(
        "div",
        {
          onpointermove: ({ currentTarget }) => (pointed = currentTarget),
          onpointerleave: () => (pointed = null),
        },
        invocationTable(rows),
      ),
      isCut &&
        h(
          "footer",
          asked.limit < ROWS_MAX
            ? button("Show more", showMore)
            : "Use a filter to see older invocations.",
        ),
    );
  }

  const render = () => [
    heading("Invocations", "Calls of handlers, the newest first"),
    statusChoice(),
    filters(),
    shown ? list(shown) : loading(),
  ];
  return { title: "Invocations", load, render };
}

/**
 * The `totals` of the statuses, and the `kinds` of invocations that may match, shown or not.
 * The index counts only by service and handler. With another filter, it has no totals, and may
 * know more kinds than match.
 */
async function survey({ filter: { status, service, handler, ...others }, limit }, rows) {
  const isIndexed = !Object.keys(others).length;
  const mayHideKinds = rows.length >= limit && !ENDINGS.includes(status);
  const totals = (isIndexed || mayHideKinds) && (await readCounts({ service, handler }));
  return {
    totals: isIndexed && totals,
    kinds: mayHideKinds ? [...rows, ...inGroup(totals.counts, status)] : rows,
  };
}

const inGroup = (counts, group) =>
  counts.filter(({ status }) => !group || GROUPS[group]?.includes(status));

/** The number on the chip of a status, if it has invocations. */
function amountOf({ counts, endings }, group) {
  const isDivided = group === "failed" || group === "stopped";
  if (isDivided && endings.at_least) return `${number(endings[group])}+`;
  const rows =
    group === "succeeded"
      ? counts.filter((row) => row.completion_result === "success")
      : inGroup(counts, group);
  const amount = isDivided ? endings[group] : sum(rows.map((row) => row.count));
  return amount > 0 && number(amount);
}

const elapsed = (row) => (Date.parse(row.completed_at) || now()) - Date.parse(row.created_at);

const invocationTable = (rows) =>
  table(
    rows,
    [
      [
        "Target",
        (row) => [
          invocationLink(row),
          row.scope && tag(`scope ${row.scope}`),
          row.limit_key && tag(`limit key ${row.limit_key}`),
          row.stop_reason && !row.completed_at && tag("cancelling"),
          failureLine(row),
        ],
        "half",
      ],
      ["Status", statusBadge],
      ["Id", ({ id }) => h("code.muted", { title: id }, shortId(id)), "optional"],
      ["Created", (row) => moment(row.created_at), "number"],
      ["Duration", (row) => duration(elapsed(row)), "number"],
    ],
    ({ id }) => id,
  );
