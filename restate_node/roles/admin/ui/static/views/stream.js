// The stream of an invocation, live.

import { h, redraw } from "../dom.js";
import { StreamClient } from "../stream_client.js";
import { card, muted, pre } from "../widgets.js";

const CHARACTERS_MAX = 200_000;
const PARTS_MAX = 100;

export class Stream {
  #address;
  #client = null;
  #frame = null;
  #isClosed = false;

  constructor(id) {
    this.#address = `api/stream?${new URLSearchParams({ id })}`;
  }

  /** Connects once. The view calls it with each load. */
  follow() {
    if (this.#isClosed) return;
    this.#client ??= new StreamClient(this.#address, () => {
      this.#frame ??= requestAnimationFrame(() => {
        this.#frame = null;
        redraw();
      });
    });
  }

  close() {
    this.#isClosed = true;
    this.#client?.close();
  }

  render() {
    const client = this.#client;
    const names = [...(client?.parts.keys() ?? [])];
    if (!names.length && !client?.incomplete) return null;
    const part = (name) => {
      const text = client.text(name);
      return h(
        ".body",
        { key: name },
        h("small", name, text.length > CHARACTERS_MAX && muted(" (only its end)")),
        pre(text.slice(-CHARACTERS_MAX)),
      );
    };
    const notes = [
      names.length > PARTS_MAX && `The last ${PARTS_MAX} parts.`,
      client.incomplete && "Text is missing: the log of the service says why.",
      client.status === "retrying" && "The next attempt replaces unfinished text.",
      client.connection === "reconnecting" && "Reconnecting…",
    ];
    return card("Stream", notes.filter(Boolean).join(" ") || null, names.slice(-PARTS_MAX).map(part));
  }
}
