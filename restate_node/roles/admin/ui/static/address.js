// Each view has an address: #/section[/name][?parameters].
//
// A page learns of a move through the browser's history only afterwards. So each entry stores its
// place, by which the page can undo a move that the user declines.

import { hasDraft, mayLeave } from "./drafts.js";
import { recall } from "./storage.js";

/** The entry of the open view. */
const open = { place: history.state?.place ?? 0, address: location.href };

/** `?a=1&b=2`, without the parameters that are null or undefined. */
export function search(parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value != null);
  return given.length ? `?${new URLSearchParams(given)}` : "";
}

/** Without the fields of a form that are empty. */
export const filled = (form) => Object.fromEntries(Object.entries(form).filter(([, text]) => text));

export const to = (path, parameters = {}) => `#/${path}${search(parameters)}`;
export const toInvocation = (id) => to(`invocations/${id}`);
export const toService = (name, handler) => to(`services/${encodeURIComponent(name)}`, { handler });
export const toSchedule = (name) => to(`schedules/${encodeURIComponent(name)}`);
export const toManual = (page, section) => to(`manual/${page}`, { section });

export const go = (address) => location.assign(address);

/** Changes the address, and keeps the view. */
export function remember(address) {
  history.replaceState({ user: recall("user"), place: open.place }, "", address);
  open.address = location.href;
}

/** The view of the present address finds these values in `history.state`, also after Back. */
export const keepInHistory = (values) => history.replaceState({ ...history.state, ...values }, "");

function arriveAt(place) {
  Object.assign(open, { place, address: location.href });
  keepInHistory({ place });
}

/** Calls `openView` at each new address, unless the user keeps a draft. */
export function followAddress(openView) {
  const hasMoved = () => location.href !== open.address;
  arriveAt(open.place);
  addEventListener("popstate", () => hasMoved() || arriveAt(history.state?.place ?? open.place));
  addEventListener("hashchange", () => {
    if (hasDraft() && !hasMoved()) return; // The move has been undone.
    const place = history.state?.place ?? open.place + 1;
    if (!mayLeave()) return history.go(open.place - place);
    arriveAt(place);
    openView();
  });
}

/** Takes the address of the open view out of the address bar, or puts it back. */
export const hideAddress = (isHidden) =>
  history.replaceState(history.state, "", isHidden ? location.pathname : open.address);

/** A page cannot delete the browser's history. So it empties an entry of another user on arrival. */
export function dropForeignAddress() {
  const owner = history.state?.user;
  if (owner && owner !== recall("user")) remember(location.pathname);
}

export function current() {
  const [, section, name = "", rest] = location.hash.match(/^#?\/?([^/?]*)(?:\/([^?]*))?(.*)/);
  // Unlike decodeURIComponent, this accepts an address that was cut off.
  const decoded = new URLSearchParams(`name=${name}`).get("name");
  return { section, name: decoded, parameters: Object.fromEntries(new URLSearchParams(rest)) };
}
