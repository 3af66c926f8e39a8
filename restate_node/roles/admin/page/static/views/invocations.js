// The live list of invocations. Its filters are the parameters of its address.

import { bulkButtons, UNFINISHED } from "../actions.js";
import { filled, remember, to } from "../address.js";
import { all, query, sql } from "../api.js";
import { h } from "../dom.js";
import { count, duration, firstLine, shortId } from "../format.js";
import { refresh } from "../poller.js";
import { mayWrite, now, session } from "../session.js";
import { invocationLink, statusBadge } from "../status.js";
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
  table,
  tag,
} from "../widgets.js";
import { withAdvice } from "./sql.js";

const PAGE_ROWS = 50;
const ROWS_MAX = 1000;
const HELD_MAX = 100;
const COLUMNS = sql`id, target, status, scope, limit_key, created_at, completed_at,
  completion_result, left(coalesce(completion_failure, last_failure), 300) as failure`;

/** The values of the filter `status`. Any other value is taken as a status of the SQL table. */
export const GROUPS = {
  unfinished: UNFINISHED,
  running: ["ready", "running"],
  waiting: ["pending", "suspended", "scheduled"],
  retrying: ["backing-off"],
  paused: ["paused"],
  completed: ["completed"],
  succeeded: ["completed"],
  failed: ["completed"],
};

const conditionOf = ({ status, service, handler, key, scope, deployment, text }) =>
  all(
    status && sql`status in ${GROUPS[status] ?? [status]}`,
    status === "succeeded" && sql`completion_result = 'success'`,
    status === "failed" && sql`completion_result = 'failure'`,
    service && sql`target_service_name = ${service}`,
    handler && sql`target_handler_name = ${handler}`,
    key && sql`target_service_key = ${key}`,
    scope && sql`scope = ${scope}`,
    deployment && sql`pinned_deployment_id = ${deployment}`,
    text &&
      sql`strpos(lower(concat_ws(' ', id, target, scope, idempotency_key,
      last_failure, completion_failure)), lower(${text})) > 0`,
  );

export function invocationsView(parameters) {
  const form = { ...parameters };
  let wanted = { filter: filled(form), limit: PAGE_ROWS };
  let shown = null;
  let isPointing = false;

  /** While the user points at the rows or moves through them, they change but stay in place. */
  async function load() {
    const asked = wanted;
    const isHeld = () =>
      shown?.asked === asked &&
      shown.rows.length > 0 &&
      (isPointing || document.activeElement.closest("tbody"));
    const wasHeld = isHeld();
    const byId = wasHeld && shown.rows.length <= HELD_MAX;
    const condition = byId
      ? sql`id in ${shown.rows.map(({ id }) => id)}`
      : conditionOf(asked.filter);
    const found = await query(sql`select ${COLUMNS} from sys_invocation where ${condition}
      order by created_at desc, id limit ${asked.limit}`).catch(
      withAdvice("Choose a service, a status or a key."),
    );
    const holds = wasHeld || isHeld();
    const rows = holds
      ? shown.rows.map((row) => found.find(({ id }) => id === row.id) ?? row)
      : found;
    shown = { asked, rows, holds };
  }

  function apply() {
    wanted = { filter: filled(form), limit: PAGE_ROWS };
    remember(to("invocations", wanted.filter));
    refresh();
  }

  function showMore() {
    wanted = { ...wanted, limit: Math.min(2 * wanted.limit, ROWS_MAX) };
    refresh();
  }

  function filters() {
    const choice = (label, name, values) => {
      const options = [...new Set(["", ...values, form[name] ?? ""])];
      return select(
        label,
        form,
        name,
        options.map((value) => [value, value || "All"]),
        { onchange: apply },
      );
    };
    return h(
      "form.fields",
      { onsubmit: apply },
      choice("Status", "status", Object.keys(GROUPS)),
      choice(
        "Service",
        "service",
        session.services.map(({ name }) => name),
      ),
      "handler" in form && input("Handler", form, "handler"),
      "deployment" in form && input("Deployment", form, "deployment"),
      input("Key", form, "key"),
      input("Scope", form, "scope"),
      input("Contains", form, "text", { placeholder: "Id, target or failure" }),
      h("button", "Filter"),
    );
  }

  function list({ asked, rows, holds }) {
    const isFiltered = Object.keys(asked.filter).length > 0;
    if (!rows.length) {
      return h(
        ".card",
        isFiltered
          ? empty("No invocation matches", link(to("invocations"), "Show all invocations"))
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
        mayWrite() &&
        h(
          ".toolbar.actions.muted",
          "All that match:",
          bulkButtons(rows, conditionOf(asked.filter)),
        ),
      h(
        "div",
        { onpointermove: () => (isPointing = true), onpointerleave: () => (isPointing = false) },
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
    filters(),
    shown ? list(shown) : loading(),
  ];
  return { title: "Invocations", load, render };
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
          row.failure && h("code.line", firstLine(row.failure)),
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
