// Keyboard shortcuts. Tab and Enter reach everything as well.

import { openDialog } from "./dialog.js";
import { h } from "./dom.js";

const KEYS = {
  "/": ["Search", () => document.querySelector("[role=search] input").focus()],
  j: ["Next row; Enter opens it", () => move(1)],
  k: ["Previous row", () => move(-1)],
  Escape: ["Leave a field, close a dialog, or go back", () => history.back()],
  "?": ["This list", showKeys],
};

function move(step) {
  const rows = [...document.querySelectorAll("main :is(tbody tr, .row)")];
  const stops = rows.map((row) => row.querySelector("a, button")).filter(Boolean);
  stops[Math.max(0, stops.indexOf(document.activeElement) + step)]?.focus();
}

export function showKeys() {
  const line = ([key, [text]]) => h("p", h("kbd", key), " ", text);
  openDialog({ title: "Keyboard", render: () => Object.entries(KEYS).map(line) });
}

export function onKey(event, hasDraft) {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog")) return;
  if (event.target.matches("input, textarea, select")) {
    if (event.key === "Escape") event.target.blur();
  } else if (event.key in KEYS && !(event.key === "Escape" && hasDraft)) {
    event.preventDefault();
    KEYS[event.key][1]();
  }
}
