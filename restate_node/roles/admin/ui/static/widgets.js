// The parts that views are made of. A tone is one of good, bad, warn, busy and quiet.

import { h, redraw } from "./dom.js";
import { duration, number } from "./format.js";
import { now } from "./session.js";

const TOAST_MS = 8000;
const MORE_ITEMS_MAX = 100;
const MARKS = { good: "✓", bad: "✕", warn: "▲", busy: "●", quiet: "○" };

/** A state has a shape and a word, not only a colour. */
export const mark = (tone) => h("span.mark", { class: tone, "aria-hidden": "true" }, MARKS[tone]);
export const badge = (tone, text) => h("span.badge", { class: tone }, mark(tone), text);
export const tag = (text) => h("span.tag", text);
export const muted = (...content) => h("span.muted", content);
export const link = (href, ...content) => h("a", { href }, content);
export const loading = () => h("p.empty.loading", "Loading…");
export const empty = (title, ...content) => h(".empty", h("strong", title), h("p", content));

export const notice = (tone, ...content) =>
  h(".notice", { class: tone }, mark(tone), h("div", content));
export const failure = (error) =>
  error && h("div", { role: "alert" }, notice("bad", error.message));

export const button = (text, onclick, attributes) =>
  h("button", { type: "button", onclick, ...attributes }, text);

export const heading = (title, about, ...actions) =>
  h(".heading", h("div", h("h1", title), h("p.muted", about)), h(".actions", actions));

export const card = (title, aside, ...content) =>
  h("section.card", h("header", h("h2", title), h(".actions.muted", aside)), content);

/** Names and values, without those that have no value. */
export const facts = (values) =>
  h(
    "dl",
    Object.entries(values).map(([name, value]) => value && h("div", h("dt", name), h("dd", value))),
  );

/** A column is [title, cell of a row, class]. On a narrow screen each row becomes a card. */
export function table(rows, columns, keyOf = () => null) {
  const title = ([name, , kind]) => h("th", { scope: "col", class: kind }, name);
  const cells = (row) =>
    columns.map(([name, cell, kind]) => h("td", { "data-title": name, class: kind }, cell(row)));
  return h(
    "table",
    h("thead", h("tr", columns.map(title))),
    h(
      "tbody",
      rows.map((row) => h("tr", { key: keyOf(row) }, cells(row))),
    ),
  );
}

/** Returns a function that draws the first items of a list, and a button for more. */
export function shortList(itemsMax) {
  const showMore = () => (itemsMax += MORE_ITEMS_MAX);
  return (items, draw) => [
    draw(items.slice(0, itemsMax)),
    items.length > itemsMax &&
      h(
        "footer.actions",
        muted(`${number(itemsMax)} of ${number(items.length)}`),
        button("Show more", showMore, { class: "small" }),
      ),
  ];
}

const LOCAL_TIME = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

/** "3 min ago", with the local time and UTC on hover. */
export function moment(time) {
  const date = new Date(time);
  if (Number.isNaN(date.getTime())) return "in the far future";
  const aheadMs = date - now();
  const distance = duration(Math.ceil(Math.abs(aheadMs) / 1000) * 1000);
  const title = `${LOCAL_TIME.format(date)}\n${date.toISOString()}`;
  return h("time", { title }, aheadMs > 0 ? `in ${distance}` : `${distance} ago`);
}

/** "in 3 min", or "now" for a time that has passed since the node named it. */
export const due = (time) => (time <= now() ? "now" : moment(time));

export const localTime = (time) => h("time", { title: time }, LOCAL_TIME.format(new Date(time)));
export const weekday = (time) => new Date(time).toLocaleString(undefined, { weekday: "short" });
export const localZone = () => LOCAL_TIME.resolvedOptions().timeZone;

/** The node puts names and commands between backticks. */
export const withCode = (text) =>
  text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? h("code", part) : part));

/** For a search that has found nothing. The web UI does not trim it, because keys have spaces. */
export const spaceHint = (key) =>
  key && key !== key.trim() && "Your key begins or ends with a space. ";

/** The attributes of a control that edits `form[name]`. */
export const bound = (form, name) => ({
  value: form[name] ?? "",
  spellcheck: "false",
  autocapitalize: "off",
  oninput: (event) => (form[name] = event.target.value),
});

export const field = (label, control) => h("label.field", h("span", label), control);
export const input = (label, form, name, attributes) =>
  field(label, h("input", { ...bound(form, name), ...attributes }));

/** The user edits a local time, and the form keeps it in UTC. */
export function timeInput(label, form, name) {
  const date = new Date(form[name] || NaN);
  const parts = [date.getMonth() + 1, date.getDate(), date.getHours(), date.getMinutes()];
  const [month, day, hour, minute] = parts.map((part) => String(part).padStart(2, "0"));
  const year = String(date.getFullYear()).padStart(4, "0");
  const local = date.toJSON() ? `${year}-${month}-${day}T${hour}:${minute}` : "";
  const oninput = ({ target }) => (form[name] = new Date(target.value).toJSON() ?? "");
  const attributes = { type: "datetime-local", max: "8999-12-31T23:59", value: local, oninput };
  return field(`${label} (${localZone()})`, h("input", attributes));
}

/** An option is [value, text]. */
export const select = (label, form, name, options, attributes) =>
  field(
    label,
    h(
      "select",
      { ...bound(form, name), "aria-label": label, ...attributes },
      options.map(([value, text]) => h("option", { value }, text)),
    ),
  );

export function checkbox(label, form, name) {
  const oninput = (event) => (form[name] = event.target.checked);
  return h("label.check", h("input", { type: "checkbox", checked: !!form[name], oninput }), label);
}

export const pre = (text) => h("pre", { tabindex: 0 }, text);

/** Copies through the selection, because browsers have no clipboard API on plain HTTP. */
export function snippet(text) {
  const copy = (event) => {
    getSelection().selectAllChildren(event.target.previousSibling);
    if (document.execCommand("copy")) toast("Copied.");
  };
  return h(".snippet", pre(text), button("Copy", copy, { class: "small" }));
}

/** Work that a button starts: it runs once at a time, and keeps its error for the view. */
export function task(work) {
  const state = { isRunning: false, error: null, run };
  async function run() {
    if (state.isRunning) return;
    Object.assign(state, { isRunning: true, error: null });
    try {
      await work();
    } catch (error) {
      state.error = error;
      toast(""); // An earlier "Saved." would seem to be about this work.
    }
    state.isRunning = false;
    redraw();
  }
  return state;
}

export const submit = (text, { isRunning }) =>
  h("button.primary", { "aria-busy": String(isRunning) }, text);

let toastText = "";
let toastTimer;

/** Shows a short message, which screen readers announce. */
export function toast(text) {
  toastText = text;
  clearTimeout(toastTimer);
  if (text) toastTimer = setTimeout(toast, TOAST_MS, "");
  redraw();
}

export const toasts = () => h(".toasts", { role: "status" }, toastText && h("p", toastText));
