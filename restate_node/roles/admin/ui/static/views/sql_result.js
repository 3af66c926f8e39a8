// The result of a query, as a table and as downloads. A cell is a string, or null.

import { h } from "../dom.js";
import { count, duration, exactDuration } from "../format.js";
import { jsonError, objectText } from "../json.js";
import { button, card, empty, muted, table } from "../widgets.js";

const SHOWN_ROWS_MAX = 500;
const CELL_CHARACTERS_MAX = 500;
const BYTE_ORDER_MARK = "\ufeff"; // Without it, spreadsheets do not read UTF-8.
const DATE_WORD = "jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec|mon|tue|wed|thu|fri|sat|sun";
/** Texts that a spreadsheet may take for a formula, a number, a date or a truth value. */
const CONVERTED = new RegExp(
  String.raw`^[^\p{L}"{[]|^(true|false)$|^((${DATE_WORD})[a-z]{0,6}[ ,./-]*){1,2}\d`,
  "iu",
);
/** A spreadsheet keeps 15 digits of a number. A float is not exact anyway, and stays a number. */
const ROUNDED_INTEGER = /^-?\d{16,}$/;
const ROUNDED_DECIMAL = /[1-9](\.?\d){14,}\.?[1-9]/;
const MARKED = { text: CONVERTED, decimal: ROUNDED_DECIMAL, json: ROUNDED_INTEGER };

function shown(cell, kind) {
  if (cell === null) return muted(h("i", "null"));
  if (kind === "duration") return exactDuration(cell);
  return cell.length > CELL_CHARACTERS_MAX ? `${cell.slice(0, CELL_CHARACTERS_MAX)}…` : cell;
}

export function resultCard({ columns, rows, tookMs }) {
  const titled = columns.map(({ name, kind }, at) => [name, (row) => shown(row[at], kind), "wide"]);
  const offer = (label, content) =>
    button(label, () => download(`query.${label.toLowerCase()}`, content(columns, rows)), {
      class: "small",
    });
  return card(
    `${count(rows.length, "row")} in ${duration(tookMs)}`,
    ["Download", offer("CSV", csv), offer("JSON", json)],
    h(".result", { tabindex: 0 }, table(rows.slice(0, SHOWN_ROWS_MAX), titled)),
    !rows.length && empty("No row matches"),
    rows.length > SHOWN_ROWS_MAX &&
      h("footer.muted", `You see ${SHOWN_ROWS_MAX} rows. The downloads have all.`),
  );
}

/** An apostrophe tells a spreadsheet that the cell is a text. */
function csv(columns, rows) {
  const quoted = (text, isMarked) => `"${isMarked ? "'" : ""}${text.replaceAll('"', '""')}"`;
  const field = (cell, at) =>
    cell === null ? "" : quoted(cell, MARKED[columns[at].kind]?.test(cell));
  const titles = columns.map(({ name }) => quoted(name, CONVERTED.test(name)));
  const lines = [titles, ...rows.map((row) => row.map(field))];
  return BYTE_ORDER_MARK + lines.map((fields) => `${fields}\r\n`).join("");
}

/** NaN and the infinities become strings. */
function json(columns, rows) {
  const member = (cell, at) => {
    const { key, kind } = columns[at];
    const isJson = ["json", "decimal"].includes(kind) && !jsonError(cell);
    return [key, isJson ? cell : JSON.stringify(cell)];
  };
  return `[${rows.map((row) => `\n  ${objectText(row.map(member))}`)}\n]\n`;
}

function download(name, content) {
  const href = URL.createObjectURL(new Blob([content]));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  URL.revokeObjectURL(href);
}
