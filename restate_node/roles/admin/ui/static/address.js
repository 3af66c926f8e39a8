// Each view has an address: #/section[/name][?parameters].

import { recall } from "./storage.js";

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

/** Changes the address, and keeps the view. After Back, the view finds `kept` in `history.state`. */
export const remember = (address, kept) =>
  history.replaceState({ ...kept, user: recall("user") }, "", address);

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
