// The one modal dialog. Each change shows its consequences here before it happens.

import { Unreachable } from "./api.js";
import { h, redraw } from "./dom.js";
import { mayDiscard } from "./drafts.js";
import { refresh } from "./poller.js";
import { button, failure, loading, task } from "./widgets.js";

let shown = null;
let opened = 0;

/** `preview` loads what `render` shows. The button `verb` passes the same to `act`, if `canAct`. */
export function openDialog({ title, verb, isDangerous, preview, render, act, canAct }) {
  const own = { key: ++opened, title, verb, isDangerous, render, canAct };
  own.previewing = task(async () => (own.data = await preview()));
  own.acting = task(async () => {
    await act(own.data).finally(refresh);
    if (shown === own) closeDialog();
  });
  shown = own;
  if (preview) own.previewing.run();
  redraw();
}

export const closeDialog = () => document.querySelector("dialog")?.close();

export const hasDialogDraft = () => !!shown?.isTyped && !!document.querySelector("dialog[open]");

/** Only typing has an `inputType`, unlike a choice. */
const oninput = ({ inputType }) => (shown.isTyped ||= !!inputType);
const oncancel = (event) => hasDialogDraft() && !mayDiscard() && event.preventDefault();

export function dialog() {
  if (!shown) return null;
  const { key, title, verb, isDangerous, render, canAct, data, previewing, acting } = shown;
  const isReady = !previewing.isRunning && !previewing.error;
  const onclose = () => shown?.key === key && (shown = null);
  return h(
    "dialog",
    { key, "aria-label": title, oninput, oncancel, onclose },
    h("h2", title),
    h(
      "form",
      { onsubmit: acting.run },
      h(
        ".stack",
        isReady ? render(data) : (failure(previewing.error) ?? loading()),
        previewing.error && h(".actions", button("Check again", previewing.run)),
        failure(acting.error),
        acting.error instanceof Unreachable && h("p", "The change may have happened. Check first."),
      ),
      h(
        "footer.actions",
        button("Close", closeDialog, { autofocus: true }),
        verb &&
          h(
            isDangerous ? "button.danger" : "button.primary",
            { disabled: !isReady || acting.isRunning || canAct?.(data) === false },
            verb,
          ),
      ),
    ),
  );
}
