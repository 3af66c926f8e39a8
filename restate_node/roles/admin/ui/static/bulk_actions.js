// The buttons for actions that the node plans: any on a filtered list, and retries and restarts.

import { ACTIONS, appliesTo, RESTART, RETRY } from "./actions.js";
import { toInvocation } from "./address.js";
import { h } from "./dom.js";
import { confirmBatches } from "./plan_dialog.js";
import { may } from "./session.js";
import { button, facts, snippet } from "./widgets.js";

/** `list` is {kinds, selection, condition, filterWords}. `kinds` are examples of what may match. */
export const bulkButtons = (list, isOutdated) =>
  ACTIONS.map(
    (action) =>
      may("operate") &&
      list.kinds.some((row) => appliesTo(action, row)) &&
      button(`${action.verb}…`, () => confirmBulk(action, list), {
        class: "small",
        disabled: isOutdated,
      }),
  );

function confirmBulk(action, { selection, condition, filterWords }) {
  const [name, , status] = action.batch;
  confirmBatches({
    action,
    body: { action: name, selection: { ...selection, ...(status && { status }) } },
    subject: "all that match",
    about: [facts(filterWords), h("details", h("summary", "As SQL"), snippet(String(condition)))],
  });
}

const isPossible = (action, invocation) =>
  may("operate") &&
  appliesTo(action, invocation) &&
  invocation.journal_size > 0 &&
  !invocation.restarted_as;

function confirmOne(action, { id, target }, retry) {
  const body = { action: action.batch[0], selection: { ids: [id] }, retry };
  confirmBatches({ action, body, subject: target });
}

/** The ways in which an ended invocation can run again. After a restart, that one goes on. */
export const rerunButtons = (invocation) => [
  invocation.restarted_as &&
    h("a.button.primary", { href: toInvocation(invocation.restarted_as) }, "Open its restart"),
  [RETRY, RESTART].map(
    (action) =>
      isPossible(action, invocation) &&
      button(`${action.verb}…`, () => confirmOne(action, invocation), {
        class: action === RETRY && "primary",
      }),
  ),
];

export const retryButton = (invocation, { hasFailed, completion, number }) =>
  hasFailed &&
  completion !== undefined &&
  isPossible(RETRY, invocation) &&
  button("Retry from this step…", () => confirmOne(RETRY, invocation, { step: String(number) }), {
    class: "small",
  });
