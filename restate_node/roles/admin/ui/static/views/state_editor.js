// Shows and edits the state of one key.
//
// A change carries the version of the state that the user saw, and the partition drops it if the
// state has changed since. The node answers 202 in both cases, and a change waits while a handler
// holds the key. So the editor reads the state back to tell what happened, if it can.
// It sends no change behind one that waits, because the first would change the version.

import { to } from "../address.js";
import { inScope, query, request, sql } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { bytesOf, editable, RETURN_SIGN } from "../editable.js";
import { count, fromHex, size, sum } from "../format.js";
import { readHolder } from "../journal.js";
import { may } from "../session.js";
import { invocationLink, statusBadge } from "../status.js";
import {
  bound,
  button,
  card,
  empty,
  failure,
  field,
  input,
  link,
  loading,
  muted,
  notice,
  pre,
  tag,
  task,
} from "../widgets.js";

const STATE_BYTES_MAX = 1024 * 1024;
const ENTRIES_MAX = 1000;
const KINDS = ["JSON", "text", "bytes"];
const STALE = "The state has changed since you began to edit. Discard, and edit it again.";
const WAITING = "A change of this state waits for the key. You can edit again after it.";
const UNKNOWN = "It is unknown whether your change was applied.";

/** Returns {entries, values}. `values` maps names to bytes, and is null for too large a state. */
async function readState({ service, key, scope }) {
  const source = sql`state where service_name = ${service} and service_key = ${key}
    and ${inScope(scope)} order by key limit ${ENTRIES_MAX + 1}`;
  const sizes = await query(sql`select key, value_length from ${source}`);
  const isLarge = sum(sizes.map((row) => row.value_length)) > STATE_BYTES_MAX;
  const bytesMax = isLarge ? Math.floor(STATE_BYTES_MAX / sizes.length) : STATE_BYTES_MAX;
  const rows = await query(sql`select key, value_length,
    case when value_length <= ${bytesMax} then value end as hex from ${source}`);
  const entries = rows.map(({ key: name, value_length: length, hex }) => {
    const bytes = hex === undefined ? null : fromHex(hex);
    return { name, length, bytes, ...(bytes && editable(bytes)) };
  });
  const isWhole = rows.length <= ENTRIES_MAX && entries.every(({ bytes }) => bytes);
  return {
    entries,
    values: isWhole ? new Map(entries.map(({ name, bytes }) => [name, bytes])) : null,
  };
}

const changedNames = (a, b) =>
  [...new Set([...a.keys(), ...b.keys()])].filter(
    (name) => a.get(name)?.join() !== b.get(name)?.join(),
  );
const isSame = (a, b) => !!a && changedNames(a, b).length === 0;

/** Entries that the user has not touched keep their bytes. Throws for a mistake. */
function valuesOf(edits) {
  const values = new Map();
  for (const edit of edits.filter(({ isRemoved }) => !isRemoved)) {
    const { name, old } = edit;
    if (values.has(name)) throw new Error(`Two entries are named ${name}.`);
    try {
      values.set(name, bytesOf(edit, old));
    } catch (error) {
      throw new Error(`${name}: ${error.message}`);
    }
  }
  return values;
}

/** `draft.isSent` says that an earlier try may have been applied, although its answer was lost. */
async function save(object, draft, after) {
  const { before } = draft;
  const [isBehind, { values }] = [await hasWaitingChange(object), await readState(object)];
  if (isSame(values, after) && !isBehind) return;
  const obstacle = isBehind ? WAITING : !isSame(values, before) && STALE;
  if (obstacle) throw new Error(`${draft.isSent ? UNKNOWN : "Nothing was saved."} ${obstacle}`);
  const { version } = await request("POST", "ui/api/state-version", {
    state: Object.fromEntries(before),
  });
  draft.isSent = true;
  await request("POST", `services/${encodeURIComponent(object.service)}/state`, {
    object_key: object.key,
    scope: object.scope,
    version,
    new_state: Object.fromEntries(after),
  });
}

export function stateEditor(object) {
  let state, lock, draft, change;

  async function load() {
    const sent = change;
    [state, lock] = [await readState(object), await readLock(object)];
    if (sent) sent.isReadBack = true;
    if (change && isSame(state.values, change.after)) change.isApplied = true;
  }

  function beginDraft() {
    draft = { before: state.values, edits: state.entries.map((old) => ({ ...old, old })) };
    change = reviewing.error = null;
  }

  const reviewing = task(() => {
    const [before, after] = [draft.before, valuesOf(draft.edits)];
    const names = changedNames(before, after);
    if (!names.length) throw new Error("You have not changed anything.");
    openDialog({
      title: `Change the state of ${object.service}/${object.key}`,
      verb: `Save ${count(names.length, "change")}`,
      render: () => [
        names.map((name) => difference(name, before, after)),
        lock &&
          notice(
            "warn",
            "The key is locked. The change waits its turn, and is dropped if the state changes first.",
          ),
      ],
      async act() {
        await save(object, draft, after);
        [draft, change] = [null, { before, after }];
      },
    });
  });

  const draftForm = () =>
    h(
      "form.stack",
      { onsubmit: reviewing.run },
      !isSame(state.values, draft.before) && notice("warn", STALE),
      draft.edits.map(editRow),
      draft.edits.some(({ kind, text }) => kind === "text" && text.includes(RETURN_SIGN)) &&
        muted(`${RETURN_SIGN} stands for a carriage return.`),
      failure(reviewing.error),
      h(
        ".actions",
        h("button.primary", "Review…"),
        button("Add an entry", () => draft.edits.push({ name: "", kind: "JSON", text: "" })),
        button("Discard", () => (draft = null)),
      ),
    );

  function render() {
    if (!state) return loading();
    const mayWait = lock?.hasChange || (!!change && !change.isReadBack);
    return card(
      [`${object.service}/${object.key}`, object.scope && tag(`scope ${object.scope}`)],
      [
        h("a.button.small", { href: to("invocations", object) }, "Invocations"),
        may("operate") &&
          state.values &&
          button("Edit", beginDraft, { class: "small", disabled: !!draft || mayWait }),
      ],
      h(
        ".body.stack",
        lock && lockNotice(lock, object),
        change ? changeNotice(change, state) : lock?.hasChange && notice("busy", WAITING),
        !state.values &&
          notice(
            "quiet",
            "This state is too large to show in full or to edit here. Use the restate command.",
          ),
        draft ? draftForm() : state.entries.map(entryRow),
        !draft && !state.entries.length && empty("This key has no state"),
      ),
    );
  }

  const isTouched = ({ old, text, kind, isRemoved }) =>
    isRemoved || text !== old?.text || kind !== old.kind;
  return { object, load, render, hasDraft: () => draft?.edits.some(isTouched) };
}

async function readLock(object) {
  const holder = await readHolder(object);
  if (!holder) return null;
  const [{ waiting }] = await query(sql`select count(*) as waiting from sys_invocation
    where target_service_name = ${object.service} and target_service_key = ${object.key}
    and ${inScope(object.scope)} and status = 'pending'`);
  return { holder, waiting, hasChange: await hasWaitingChange(object) };
}

async function hasWaitingChange({ service, key, scope }) {
  const found = await query(sql`select id from sys_inbox where service_name = ${service}
    and service_key = ${key} and ${inScope(scope)} and starts_with(id, 'mut_') limit 1`);
  return found.length > 0;
}

const lockNotice = ({ holder, waiting }, object) =>
  notice(
    "quiet",
    "Locked by ",
    invocationLink(holder),
    " ",
    statusBadge(holder),
    waiting > 0 && [
      " with ",
      link(to("invocations", { ...object, status: "pending" }), count(waiting, "invocation")),
      " in the queue",
    ],
  );

function changeNotice({ before, isApplied }, { values }) {
  if (isApplied) return notice("good", "Your change is saved.");
  if (isSame(values, before)) return notice("busy", "Your change is accepted, and waits its turn.");
  return notice("warn", `Another writer has changed the state. ${UNKNOWN} Check the values.`);
}

const entryRow = ({ name, kind, length, text }) =>
  h(
    ".entry",
    { key: name },
    h("div", h("strong", name), h("small", kind && `${kind} · `, size(length))),
    kind ? pre(text) : muted("Too large to show"),
  );

function editRow(edit) {
  const { old, name, text, isRemoved } = edit;
  const rows = Math.min(14, text.split("\n").length);
  return h(
    ".entry",
    h(
      ".stack",
      old ? h("strong", name) : input("Name", edit, "name", { required: !isRemoved }),
      editTools(edit),
    ),
    h(
      ".columns",
      h("div", h("small", "Old value"), pre(old?.text ?? "(none)")),
      isRemoved
        ? h("div", h("small", "New value"), pre("(none)"))
        : field(
            "New value",
            h("textarea", { ...bound(edit, "text"), rows, "aria-label": `New value of ${name}` }),
          ),
    ),
  );
}

const editTools = (edit) =>
  h(
    ".actions",
    h(
      "select.small",
      { ...bound(edit, "kind"), "aria-label": "Format" },
      KINDS.map((kind) => h("option", kind)),
    ),
    button(edit.isRemoved ? "Keep" : "Remove", () => (edit.isRemoved = !edit.isRemoved), {
      class: "small",
    }),
  );

function difference(name, before, after) {
  const side = (title, tone, bytes) =>
    h(".side", { class: tone }, h("small", title), pre(bytes ? editable(bytes).text : "(none)"));
  return h(
    "div",
    h("strong", name),
    h(".columns", side("Old", "bad", before.get(name)), side("New", "good", after.get(name))),
  );
}
