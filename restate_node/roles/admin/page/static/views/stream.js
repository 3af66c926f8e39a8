// The stream of an invocation, live. A browser has few connections, so a hidden tab uses none.

import { h, redraw } from "../dom.js";
import { card, muted, pre } from "../widgets.js";

const CHARACTERS_MAX = 200_000;
const PARTS_MAX = 100;

export class Stream {
  #address;
  #source = null;
  #parts = new Map();
  #lastId = "";
  #frame = null;
  #hasEnded = false;
  #isClosed = false;

  constructor(id) {
    this.#address = `api/stream?${new URLSearchParams({ id })}`;
    document.addEventListener("visibilitychange", this.#disconnect);
  }

  /** Connects, unless it is connected. The view calls it with each load. */
  follow() {
    if (this.#source?.readyState === EventSource.CLOSED) this.#disconnect();
    if (this.#source || this.#hasEnded || this.#isClosed || document.hidden) return;
    this.#source = new EventSource(this.#address);
    this.#lastId = "";
    this.#on("chunk", ({ part, data }) => {
      const text = typeof data === "string" ? data : `${JSON.stringify(data)}\n`;
      this.#parts.set(part, ((this.#parts.get(part) ?? "") + text).slice(-CHARACTERS_MAX));
    });
    this.#on("reset", ({ part }) => this.#parts.delete(part));
    this.#on("end", () => {
      this.#hasEnded = true;
      this.#disconnect();
    });
  }

  close() {
    this.#isClosed = true;
    this.#disconnect();
    document.removeEventListener("visibilitychange", this.#disconnect);
  }

  render() {
    if (!this.#parts.size) return null;
    const part = ([name, text]) =>
      h(
        ".body",
        { key: name },
        h("small", name, text.length === CHARACTERS_MAX && muted(" (only its end)")),
        pre(text),
      );
    const about = this.#parts.size > PARTS_MAX ? `The last ${PARTS_MAX} parts` : null;
    return card("Stream", about, [...this.#parts].slice(-PARTS_MAX).map(part));
  }

  /** A new source begins with the first event, so the old text stays until that comes. */
  #on(kind, take) {
    this.#source.addEventListener(kind, (event) => {
      if (!this.#lastId) this.#parts.clear();
      this.#lastId = event.lastEventId;
      take(JSON.parse(event.data));
      this.#frame ??= requestAnimationFrame(() => {
        this.#frame = null;
        redraw();
      });
    });
  }

  #disconnect = () => {
    this.#source?.close();
    this.#source = null;
  };
}
