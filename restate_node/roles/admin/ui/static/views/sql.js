// The SQL console, with the tables, examples, a history in the browser, and downloads.

import { remember, to } from "../address.js";
import { exactly, query, TooLarge } from "../api.js";
import { h } from "../dom.js";
import { count, duration } from "../format.js";
import { keep, recall } from "../storage.js";
import {
  bound,
  button,
  card,
  empty,
  failure,
  heading,
  loading,
  muted,
  submit,
  table,
  task,
} from "../widgets.js";

const SHOWN_ROWS_MAX = 500;
const CELL_CHARACTERS_MAX = 500;
const HISTORY_MAX = 20;

const EXAMPLES = {
  "Newest invocations": `select id, target, status, created_at
from sys_invocation
order by created_at desc limit 20`,
  "Counts by status": `select target_service_name, status, count(*) as invocations
from sys_invocation
group by 1, 2 order by 3 desc`,
  "Most retries": `select id, retry_count, next_retry_at, last_failure
from sys_invocation_state
order by retry_count desc limit 20`,
  "Longest queues": `select service_name, service_key, count(*) as waiting
from sys_inbox
group by 1, 2 order by 3 desc limit 20`,
  "Largest states": `select service_name, service_key, sum(value_length) as bytes
from state
group by 1, 2 order by 3 desc limit 20`,
};

/** The filters with which the node reads only a part of a table. */
const FILTERS = [
  [/\bsys_journal/i, "id = 'inv_…'"],
  [/\bsys_invocation(_status)?\b/i, "target_service_name = '…', status = '…' or id = 'inv_…'"],
  [/\b(state|sys_inbox|sys_promise)\b/i, "service_name = '…' and service_key = '…'"],
];

/** Returns a handler that adds the advice to the error of a query that is too large. */
export const withAdvice = (advice) => (error) => {
  if (!(error instanceof TooLarge)) throw error;
  throw new Error(`${error.message.replace(/\.$/, "")}. ${advice}`);
};

function adviceFor(text) {
  const filters = FILTERS.filter(([name]) => name.test(text)).map(([, by]) => `Filter by ${by}. `);
  return `${filters.join("")}Select fewer columns, or add limit 1000.`;
}

export function sqlView(parameters) {
  const form = { text: parameters.query ?? Object.values(EXAMPLES)[0] };
  let past = recall("queries") ?? [];
  let lastText = form.text;
  let tables, result, stopper;

  async function load() {
    tables ??= Map.groupBy(
      await query(`select table_name, column_name, data_type from information_schema.columns
        where table_schema = 'public' order by table_name, ordinal_position`),
      (column) => column.table_name,
    );
  }

  const running = task(async () => {
    const [text, began] = [form.text, performance.now()];
    [result, stopper, lastText] = [null, new AbortController(), text];
    remember(to("sql", { query: text }));
    addEventListener("hashchange", stop, { once: true });
    try {
      const rows = await query(text, { reviver: exactly, signal: stopper.signal });
      result = {
        rows,
        names: [...new Set(rows.flatMap(Object.keys))],
        tookMs: performance.now() - began,
      };
    } catch (error) {
      if (!stopper.signal.aborted) withAdvice(adviceFor(text))(error);
    }
    past = [...new Set([text, ...past])].slice(0, HISTORY_MAX);
    keep("queries", past);
  });

  const stop = () => stopper.abort();
  const run = (text) => () => {
    form.text = text;
    return running.run();
  };
  const onkeydown = (event) =>
    event.key === "Enter" && (event.ctrlKey || event.metaKey) && running.run();

  const editor = () =>
    h(
      "form.card.body.stack",
      { onsubmit: running.run },
      h(
        ".actions",
        Object.entries(EXAMPLES).map(([name, text]) => button(name, run(text), { class: "chip" })),
      ),
      h("textarea", { ...bound(form, "text"), rows: 6, "aria-label": "Query", onkeydown }),
      h(
        ".actions",
        submit("Run", running),
        running.isRunning ? button("Stop", stop) : h("kbd", "Ctrl + Enter"),
      ),
      failure(running.error),
      past.length > 0 &&
        h(
          "details",
          h("summary", "History"),
          h(
            "ul.menu",
            past.map((text) => h("li", button(h("code", text), run(text)))),
          ),
        ),
    );

  const tableItem = ([name, columns]) =>
    h(
      "details",
      h("summary", h("code", name)),
      button("Show 20 rows", run(`select * from ${name} limit 20`), { class: "small" }),
      h(
        "ul",
        columns.map((column) =>
          h("li", h("code", column.column_name), " ", muted(typeName(column.data_type))),
        ),
      ),
    );

  const render = () => [
    heading("SQL", "Read invocations, journals and state. Queries change nothing."),
    h(
      ".split.reverse",
      h(".stack", editor(), result && resultCard(result)),
      card("Tables", null, tables ? h(".body.tables", [...tables].map(tableItem)) : loading()),
    ),
  ];
  return { title: "SQL", load, render, hasDraft: () => form.text !== lastText };
}

const typeName = (type) =>
  type
    .replace(/^Large|\(.*/g, "")
    .replace("Utf8", "text")
    .toLowerCase();
const cellText = (value = "") => (typeof value === "string" ? value : JSON.stringify(value));

function resultCard({ rows, names, tookMs }) {
  const cut = (text) =>
    text.length > CELL_CHARACTERS_MAX ? `${text.slice(0, CELL_CHARACTERS_MAX)}…` : text;
  const columns = names.map((name) => [name, (row) => cut(cellText(row[name])), "wide"]);
  const offer = (label, content) =>
    button(label, () => download(`query.${label.toLowerCase()}`, content()), { class: "small" });
  return card(
    `${count(rows.length, "row")} in ${duration(tookMs)}`,
    [
      "Download",
      offer("CSV", () => csv(names, rows)),
      offer("JSON", () => JSON.stringify(rows, null, 2)),
    ],
    rows.length
      ? h(".result", { tabindex: 0 }, table(rows.slice(0, SHOWN_ROWS_MAX), columns))
      : empty("No row matches"),
    h(
      "footer.muted",
      rows.length > SHOWN_ROWS_MAX && `You see ${SHOWN_ROWS_MAX} rows. The downloads have all. `,
      "Columns that are null in every row are left out.",
    ),
  );
}

/** A spreadsheet would run a text that begins like a formula, so such a text gets an apostrophe. */
function csv(names, rows) {
  const harmless = (value) =>
    typeof value === "string" ? value.replace(/^[=+\-@\t\r]/, "'$&") : cellText(value);
  const line = (values) =>
    `${values.map((value) => `"${harmless(value).replaceAll('"', '""')}"`)}\r\n`;
  return [names, ...rows.map((row) => names.map((name) => row[name]))].map(line).join("");
}

function download(name, content) {
  const href = URL.createObjectURL(new Blob([content]));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  URL.revokeObjectURL(href);
}
