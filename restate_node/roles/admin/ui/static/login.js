// Asks for a token, and shows who is logged in. The node keeps the token in a cookie that scripts
// cannot read.

import { request } from "./api.js";
import { openDialog } from "./dialog.js";
import { h } from "./dom.js";
import { refresh } from "./poller.js";
import { session } from "./session.js";
import { button, card, failure, input, notice, submit, task } from "./widgets.js";

const root = new URL("..", location).pathname;
const form = { token: "" };

async function logIn() {
  await request("POST", "ui/api/login", { token: form.token, root });
  form.token = "";
  refresh();
}

const loggingIn = task(logIn);
const loggingOut = task(async () => {
  await request("POST", "ui/api/logout", { root });
  location.reload();
});

const tokenField = () =>
  input("Token", form, "token", { type: "password", required: true, autocomplete: "off" });

/** It covers the view, which keeps what the user has typed. `refusal` is the node's last one. */
export function loginCard(refusal) {
  return h(
    ".login",
    card(
      "Log in",
      null,
      h(
        "form.body.stack",
        { onsubmit: loggingIn.run },
        refusal.hadToken && !loggingIn.error && notice("warn", refusal.message),
        tokenField(),
        failure(loggingIn.error),
        h(".actions", submit("Log in", loggingIn)),
        h(
          "p.muted",
          "Use a token of your identity provider, or one from ",
          h("code", "restatectl tokens create"),
          ". It needs the role read, operate or admin.",
        ),
      ),
    ),
  );
}

export function userControls() {
  const user = session.cluster?.user;
  if (!user) return null;
  const ask = () => openDialog({ title: "Log in", verb: "Log in", render: tokenField, act: logIn });
  return h(
    ".account",
    user.name && h("span.tag.user", { title: `${user.name}: ${user.roles.join(", ")}` }, user.name),
    user.name && user.has_cookie
      ? button("Log out", loggingOut.run, { class: "small" })
      : button("Log in", ask, { class: "small" }),
  );
}
