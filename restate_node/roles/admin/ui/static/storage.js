// What the browser keeps between visits. The web UI works also if storage is full or forbidden.

export function recall(name) {
  try {
    return JSON.parse(localStorage.getItem(`restate-node.${name}`));
  } catch {
    return null;
  }
}

/** Null removes a value. */
export function keep(name, value) {
  try {
    localStorage.setItem(`restate-node.${name}`, JSON.stringify(value));
  } catch {
    // The value lasts for this visit only.
  }
}
