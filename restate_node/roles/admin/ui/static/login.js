// Asks for a token, and shows who is logged in. The node keeps the token in a cookie that scripts
// cannot read. When the user changes, the web UI forgets all that it has shown and kept.

import { request, Unreachable } from "./api.js";
import { openDialog } from "./dialog.js";
import { h } from "./dom.js";
import { guardDrafts, mayLeave } from "./drafts.js";
import { refresh } from "./poller.js";
import { session } from "./session.js";
import { keep, recall } from "./storage.js";
import { button, card, failure, input, notice, submit, task } from "./widgets.js";

const root = new URL("..", location).pathname;
const form = { token: "" };
let lastUser = null;

/** Why the logout before this page load may not hold at all nodes. It is shown once. */
let logoutProblem = recall("logout-problem");
keep("logout-problem", null);

async function logIn() {
  await request("POST", "ui/api/login", { token: form.token, root });
  [form.token, logoutProblem] = ["", null];
  refresh();
}

const loggingIn = task(logIn);
const loggingOut = task(async () => {
  if (!mayLeave()) return;
  keep("queries", null);
  await deleteCookies().catch((error) => {
    if (error instanceof Unreachable) throw error;
    keep("logout-problem", error.message);
  });
  keep("user", null);
  startOver();
});

/** After a logout at another host name, the cookies of this one still hold the token. */
export const deleteCookies = () => request("POST", "ui/api/logout", { root });

/** A new page, without the address of the view: that may contain a query. */
function startOver() {
  guardDrafts(() => false); // The next user must not be able to stay.
  location.replace(location.pathname);
}

/** Call it before a view is shown to the user whom the node has named. */
export function followUser() {
  const user = session.cluster.user?.name ?? null;
  if (recall("user") !== user) keep("queries", null);
  keep("user", user);
  if (lastUser !== null && lastUser !== user) startOver();
  else lastUser = user;
}

/** Whether the page still has the views of a former user, until the new page has loaded. */
export const hasUserChanged = () =>
  lastUser !== null && lastUser !== (session.cluster.user?.name ?? null);

export const hasLogoutFailed = () => !!loggingOut.error;

export const logoutNotice = () =>
  failure(
    loggingOut.error
      ? { message: "You are still logged in: the node did not answer. Close the browser." }
      : logoutProblem && { message: `Logout has failed: ${logoutProblem}.` },
  );

const tokenField = () =>
  input("Token", form, "token", {
    type: "password",
    required: true,
    autocomplete: "off",
    autofocus: true,
  });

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
        logoutNotice(),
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
