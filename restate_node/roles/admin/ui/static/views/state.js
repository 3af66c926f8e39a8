// The keys of virtual objects and workflows, beside the state of the chosen one.

import { filled, go, remember, to } from "../address.js";
import { all, query, sql } from "../api.js";
import { h } from "../dom.js";
import { mayLeave } from "../drafts.js";
import { refresh } from "../poller.js";
import { session } from "../session.js";
import { card, empty, heading, input, link, loading, select, spaceHint, tag } from "../widgets.js";
import { withAdvice } from "./sql.js";
import { stateEditor } from "./state_editor.js";

const KEYS_MAX = 100;
const KEYS_FRESH_MS = 10_000;
const LAST_CHARACTER = "\u{10FFFF}"; // A range of keys uses the index, unlike a function.

export function stateView({ service, key, scope, find }) {
  const form = { service, find };
  let editor = service && key !== undefined ? stateEditor({ service, key, scope }) : null;
  let objects = null;
  let readAt = 0;

  async function load() {
    await editor?.load();
    if (objects?.length && Date.now() - readAt < KEYS_FRESH_MS) return;
    [objects, readAt] = [await readObjects(service, find), Date.now()];
    if (editor || !objects.length) return;
    editor = stateEditor(objects[0]);
    await editor.load();
  }

  function item(object) {
    const href = to("state", { ...object, find });
    const isChosen = ["service", "key", "scope"].every(
      (name) => object[name] === editor?.object[name],
    );
    function onclick(event) {
      if (event.ctrlKey || event.metaKey || event.shiftKey) return;
      event.preventDefault(); // The list keeps its filter, its focus and its scroll position.
      if (!mayLeave()) return;
      editor = stateEditor(object);
      remember(href);
      refresh();
    }
    return h(
      "li.row",
      { key: href },
      h(
        "a",
        { href, onclick, "aria-current": isChosen && "true" },
        h("strong", object.key || "(empty)"),
        object.scope && tag(`scope ${object.scope}`),
        !service && h("small", object.service),
      ),
    );
  }

  function filters() {
    function apply() {
      go(to("state", filled(form)));
      Object.assign(form, { service, find }); // This view stays if the user keeps a draft.
    }
    const keyed = session.services.filter(({ ty }) => ty !== "Service").map(({ name }) => name);
    const options = [...new Set(["", ...keyed, service ?? ""])].map((name) => [
      name,
      name || "All",
    ]);
    return h(
      "form.fields",
      { onsubmit: apply },
      select("Service", form, "service", options, { onchange: apply }),
      input("Key begins with", form, "find"),
      h("button", "Find"),
    );
  }

  function content() {
    if (editor) {
      const note = objects?.length >= KEYS_MAX && `${KEYS_MAX} shown; search for others`;
      return h(".split", card("Keys", note, h("ul.menu", objects?.map(item))), editor.render());
    }
    if (!objects) return loading();
    return h(
      ".card",
      empty(
        find ? "No such key has state" : "No state yet",
        spaceHint(find),
        "A virtual object or a workflow gets state when its handler calls ctx.set. ",
        service && find
          ? link(to("state", { service, key: find }), `Open ${find} anyway`)
          : link(to("services"), "Call a handler"),
      ),
    );
  }

  const render = () => [
    heading("State", "What virtual objects and workflows have stored"),
    filters(),
    content(),
  ];
  return { title: "State", load, render, hasDraft: () => editor?.hasDraft() };
}

/** The query has no order, so that it can stop early. So an exact match is read on its own. */
async function readObjects(service, prefix) {
  const read = (condition) =>
    query(sql`select distinct service_name as service, service_key as key, scope from state
      where ${all(service && sql`service_name = ${service}`, condition)} limit ${KEYS_MAX}`).catch(
      withAdvice("Choose a service."),
    );
  const exact = prefix ? await read(sql`service_key = ${prefix}`) : [];
  const others = await read(
    prefix && sql`service_key > ${prefix} and service_key < ${prefix + LAST_CHARACTER}`,
  );
  const name = ({ service, key, scope = "" }) => `${service} ${key} ${scope}`;
  return [
    ...exact,
    ...others.sort((a, b) => name(a).localeCompare(name(b), "en", { numeric: true })),
  ];
}
