// The frame of the web UI. It opens the view that the address names, and keeps it up to date.
//
// A view is a function of the address. It returns an object with:
//   title       for the tab
//   render()    describes the view from what is loaded
//   load()      optional: reads from the node, and is repeated while the view is open
//   hasDraft()  optional: whether leaving would lose what the user has typed
//   close()     optional: the user has left the view

import {
  current,
  dropForeignAddress,
  followAddress,
  go,
  hideAddress,
  keepInHistory,
  to,
  toInvocation,
} from "./address.js";
import { NotAllowed, Unreachable } from "./api.js";
import { closeDialog, dialog, hasDialogDraft } from "./dialog.js";
import { h, mount, redraw } from "./dom.js";
import { guardDrafts } from "./drafts.js";
import { moveToPeer, silenceNotice, takeFormerNode } from "./failover.js";
import { duration } from "./format.js";
import { onKey, showKeys } from "./keys.js";
import {
  deleteCookies,
  followUser,
  hasLogoutFailed,
  hasUserChanged,
  loginCard,
  logoutNotice,
  userControls,
} from "./login.js";
import { Poller } from "./poller.js";
import { health } from "./problems.js";
import { guardActions } from "./repeats.js";
import { loadSession, serviceNamed, session } from "./session.js";
import { keep, recall } from "./storage.js";
import { checkView, moveView } from "./views/check.js";
import { clusterView } from "./views/cluster.js";
import { flowView } from "./views/flow.js";
import { invocationView } from "./views/invocation.js";
import { invocationsView } from "./views/invocations.js";
import { manualIndex, manualView } from "./views/manual.js";
import { overview } from "./views/overview.js";
import { registerView } from "./views/register.js";
import { scheduleView } from "./views/schedule.js";
import { scheduleForm } from "./views/schedule_form.js";
import { schedulesView } from "./views/schedules.js";
import { serviceView } from "./views/service.js";
import { servicesView } from "./views/services.js";
import { sqlView } from "./views/sql.js";
import { stateView } from "./views/state.js";
import {
  badge,
  button,
  empty,
  failure,
  link,
  loading,
  notice,
  tag,
  toast,
  toasts,
} from "./widgets.js";

const SECTIONS = [
  { path: "", label: "Overview", list: overview },
  { path: "invocations", label: "Invocations", list: invocationsView, one: invocationView },
  { path: "services", label: "Services", list: servicesView, one: serviceView },
  { path: "state", label: "State", list: stateView },
  { path: "schedules", label: "Schedules", list: schedulesView, one: scheduleView },
  { path: "flow", label: "Flow control", list: flowView },
  { path: "cluster", label: "Cluster", list: clusterView },
  { path: "sql", label: "SQL", list: sqlView },
  { path: "manual", label: "Manual", list: manualIndex, one: manualView },
  { path: "check", list: checkView },
  { path: "move", list: moveView },
  { path: "register", list: registerView },
  { path: "schedule-form", list: scheduleForm },
];
const MISSES_MAX = 2;
const WHOLE_ID = /^inv_1[0-9A-Za-z]{33}$/;

let view = null;
let viewPoller = null;
let visits = 0;
let misses = 0;

const notFound = () => ({
  title: "Not found",
  render: () => empty("There is no such view", link(to(""), "Go to the overview")),
});

const hasDraft = () => view?.hasDraft?.() || hasDialogDraft();

function openView() {
  dropForeignAddress();
  if (!session.cluster) return;
  keepInHistory({ user: recall("user") });
  const { section, name, parameters } = current();
  const found = SECTIONS.find(({ path }) => path === section);
  view?.close?.();
  view = (name ? found?.one?.(name, parameters) : found?.list(parameters)) ?? notFound();
  viewPoller?.stop();
  viewPoller = view.load && new Poller(view.load);
  showTitle(isLockedOut());
  closeDialog();
  if (visits++) document.querySelector("main").focus();
  scrollTo(0, 0);
  redraw();
}

/** While the login covers a view, neither the title nor the address tells what the view shows. */
function showTitle(isCovered) {
  document.title = `${isCovered ? "Log in" : view.title} · ${session.cluster.name}`;
  hideAddress(isCovered);
}

async function watchNode() {
  try {
    await loadSession();
    followUser();
    misses = 0;
  } catch (error) {
    if (view && error instanceof NotAllowed) showTitle(true);
    const mustStay = hasDraft() || hasLogoutFailed();
    if (error instanceof Unreachable && ++misses >= MISSES_MAX && !mustStay) moveToPeer();
    if (error instanceof NotAllowed && !error.hadToken && !isLockedOut()) await deleteCookies();
    throw error;
  }
  if (!view) openFirstView();
  if (isLockedOut() && !hasUserChanged()) showTitle(false);
}

function openFirstView() {
  const former = takeFormerNode();
  if (former) toast(`${former.name} does not answer. You are now at ${session.cluster.node}.`);
  openView();
}

function find({ target: form }) {
  const text = form.elements.text.value.trim();
  form.reset();
  if (WHOLE_ID.test(text)) go(toInvocation(text));
  else go(to("invocations", serviceNamed(text) ? { service: text } : { text }));
}

/** The browser refuses a form with a wrong field, but can say so only at a visible field. */
const unfoldField = ({ target }) => target.closest("details")?.toggleAttribute("open", true);

function switchTheme() {
  const { dataset } = document.documentElement;
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const wanted = (dataset.theme || system) === "dark" ? "light" : "dark";
  dataset.theme = wanted === system ? "" : wanted;
  keep("theme", dataset.theme);
}

function topBar() {
  const { cluster } = session;
  const tab = ({ path, label }) =>
    label &&
    h("a", { href: to(path), "aria-current": path === current().section && "page" }, label);
  const tool = (sign, title, action) =>
    button(sign, action, { class: "icon", title, "aria-label": title });
  return h(
    "header.top",
    h(
      "a.brand",
      { href: to("") },
      h("img", { src: "icon.svg", alt: "" }),
      h("span", cluster?.name ?? "restate-node"),
    ),
    h("nav", SECTIONS.map(tab)),
    h(
      "form",
      { role: "search", onsubmit: find },
      h("input", {
        name: "text",
        "aria-label": "Search",
        placeholder: "Id, key, service or failure",
        autocomplete: "off",
      }),
      h("kbd", "/"),
    ),
    h(
      ".actions",
      cluster?.read_only && tag("read-only"),
      cluster &&
        link(
          to("cluster"),
          nodePoller.error ? badge("bad", "No answer") : badge(...health(cluster)),
        ),
      userControls(),
      tool("◐", "Switch between light and dark", switchTheme),
      tool("?", "Keyboard shortcuts", showKeys),
    ),
  );
}

const isLockedOut = () => nodePoller.error instanceof NotAllowed;

function ageNotice() {
  const ageMs = Math.max(nodePoller.outdatedMs, viewPoller?.outdatedMs ?? 0);
  return ageMs > 0 && notice("warn", `What you see is ${duration(ageMs)} old.`);
}

function page() {
  if (isLockedOut()) return [h("main", loginCard(nodePoller.error))];
  if (hasUserChanged()) return [];
  const isSilent = session.cluster && nodePoller.error instanceof Unreachable;
  return [
    topBar(),
    h(
      "main.stack",
      { tabindex: -1 },
      logoutNotice(),
      isSilent ? silenceNotice() : [failure(nodePoller.error ?? viewPoller?.error), ageNotice()],
      [h(".stack", { key: visits }, view ? view.render() : loading())],
    ),
    [dialog()],
    toasts(),
  ];
}

document.documentElement.dataset.theme = recall("theme") ?? "";
mount(document.getElementById("page"), page);
dropForeignAddress();
guardActions();
guardDrafts(hasDraft);
const nodePoller = new Poller(watchNode);
followAddress(openView);
// Another tab may have logged out.
addEventListener("storage", () => nodePoller.refreshEvenIfHidden());
addEventListener("invalid", unfoldField, { capture: true });
addEventListener("keydown", (event) => isLockedOut() || onKey(event, hasDraft()));
