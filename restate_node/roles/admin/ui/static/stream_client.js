// Follows the stream of an invocation in a browser. Applications serve this file, so it has no
// imports. Unlike EventSource, it reconnects after any error status.

const EVENTS = "text/event-stream";
const RETRY_MS_MIN = 250;
const RETRY_MS_MAX = 5000;
const SILENCE_MS_MAX = 45_000; // A node sends a heartbeat every 15 s.

export class StreamClient {
  /** "connecting", "open", "reconnecting" or "closed". */
  connection = "connecting";
  /** Why it is reconnecting. That of a response has its `status`. */
  error = null;
  /** Of the invocation: "running", "retrying" or "paused", and at last that of the `end`. */
  status = "running";
  incomplete = false;
  /** The data of the last event, once it has come. */
  end = null;

  #parts = new Map();
  #lastId = "";
  #retryMs = RETRY_MS_MIN;
  #request = null;
  #onChange;
  #options;
  #avoidsPreflight = false;

  /**
   * `address` is a URL, or an async function that returns one, and renews it after a 4xx.
   * `options` go to each `fetch`, such as `credentials` and `headers`.
   */
  constructor(address, onChange, options = {}) {
    this.#options = options;
    this.#onChange = onChange;
    document.addEventListener("visibilitychange", this.#pauseIfHidden);
    this.#run(typeof address === "function" ? address : () => address);
  }

  /** The chunks of each part that has any. Adjacent texts are joined. */
  get parts() {
    return new Map([...this.#parts].filter(([, chunks]) => chunks.length));
  }

  /** A part as text. Any other value is a line of JSON. */
  text(part) {
    const shown = (chunk) => (typeof chunk === "string" ? chunk : `${JSON.stringify(chunk)}\n`);
    return (this.#parts.get(part) ?? []).map(shown).join("");
  }

  close() {
    this.connection = "closed";
    this.#request?.abort();
    document.removeEventListener("visibilitychange", this.#pauseIfHidden);
  }

  /** A browser has six connections to a host, so a hidden tab uses none. */
  #pauseIfHidden = () => document.hidden && this.#request?.abort();

  async #run(newAddress) {
    let address = null;
    while (this.connection !== "closed") {
      this.#request = new AbortController();
      try {
        if (!document.hidden) await this.#read((address ??= await newAddress()), this.#request);
      } catch (error) {
        if (error?.status < 500) address = null;
        if (this.connection !== "closed" && !document.hidden) this.#failed(error);
      }
      this.#request.abort();
      await new Promise((wake) => setTimeout(wake, (this.#retryMs * (1 + Math.random())) / 2));
    }
  }

  #failed(error) {
    this.connection = "reconnecting";
    this.error = error;
    this.#retryMs = Math.min(2 * this.#retryMs, RETRY_MS_MAX);
    this.#notify();
  }

  async #read(address, request) {
    const inTime = (promise) => {
      const timer = setTimeout(() => request.abort(), SILENCE_MS_MAX);
      return promise.finally(() => clearTimeout(timer));
    };
    const url = new URL(address, document.baseURI);
    url.searchParams.set("status", "true");
    const response = await inTime(this.#open(url, request.signal));
    const { status } = response;
    if (status === 204) {
      this.close();
      return this.#notify();
    }
    if (status !== 200 || !response.headers.get("content-type")?.includes(EVENTS)) {
      throw Object.assign(new Error(`The response with status ${status} is no stream.`), { status });
    }
    this.connection = "open";
    this.error = null;
    this.#retryMs = RETRY_MS_MIN;
    this.#notify();
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    while (this.connection === "open") {
      const { done, value } = await inTime(reader.read());
      if (done) return;
      const blocks = (rest + value).split("\n\n");
      rest = blocks.pop();
      const events = blocks.map((block) => /^id: (.*)\nevent: (.*)\ndata: ([^]*)/.exec(block));
      for (const [, id, kind, data] of events.filter(Boolean)) this.#take(id, kind, JSON.parse(data));
      if (events.some(Boolean)) this.#notify();
    }
  }

  /** Few servers allow Last-Event-ID from another origin. A relay also finds the id in Accept. */
  async #open(url, signal) {
    const ask = (own) => {
      const headers = { ...Object.fromEntries(new Headers(this.#options.headers)), ...own };
      return fetch(url, { ...this.#options, headers, signal });
    };
    const id = this.#lastId;
    if (!id) return ask({ accept: EVENTS });
    try {
      if (!this.#avoidsPreflight) return await ask({ accept: EVENTS, "last-event-id": id });
    } catch (error) {
      if (url.origin === location.origin) throw error;
    }
    url.searchParams.set("last-event-id", id);
    const response = await ask({ accept: `${EVENTS}; last-event-id=${id}` });
    this.#avoidsPreflight = true;
    return response;
  }

  #take(id, kind, fields) {
    this.#lastId = id;
    if (kind === "chunk") this.#add(fields);
    if (kind === "reset" && fields.part === null) this.#parts.clear();
    else if (kind === "reset") this.#parts.set(fields.part, []); // It keeps its place.
    if (kind === "status" || kind === "end") {
      this.status = fields.status;
      this.incomplete = Boolean(fields.incomplete);
    }
    if (kind === "end") {
      this.end = fields;
      this.close();
    }
  }

  #add({ part, data }) {
    const chunks = this.#parts.get(part) ?? [];
    const continuesText = typeof data === "string" && typeof chunks.at(-1) === "string";
    chunks.push(continuesText ? chunks.pop() + data : data);
    this.#parts.set(part, chunks);
  }

  /** An error of the listener must not look like one of the connection. */
  #notify() {
    queueMicrotask(() => this.#onChange(this));
  }
}
