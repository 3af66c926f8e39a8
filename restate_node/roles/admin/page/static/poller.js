// Repeats a load: one at a time, never in a hidden tab, and less often when answers are slow.

import { redraw } from "./dom.js";

const PAUSE_MS = 2000;
const PAUSE_MS_MAX = 30_000;
const IDLE_FACTOR = 4;
const pollers = new Set();

export class Poller {
  /** Why the last load failed, or null. */
  error = null;
  #load;
  #timer;
  #costMs = 0;
  #isLoading = false;
  #isWanted = false;

  constructor(load) {
    this.#load = load;
    pollers.add(this);
    this.poll();
  }

  stop() {
    pollers.delete(this);
  }

  async poll() {
    clearTimeout(this.#timer);
    this.#isWanted = true;
    if (this.#isLoading || document.hidden || !pollers.has(this)) return;
    [this.#isLoading, this.#isWanted] = [true, false];
    const began = performance.now();
    try {
      await this.#load();
      this.error = null;
    } catch (error) {
      this.error = error;
    }
    // One slow answer, such as the first of the SQL engine, does not slow the page down.
    const costMs = this.error ? 0 : performance.now() - began;
    const idleMs = Math.min(IDLE_FACTOR * Math.min(costMs, this.#costMs), PAUSE_MS_MAX);
    [this.#isLoading, this.#costMs] = [false, costMs];
    this.#timer = setTimeout(() => this.poll(), this.#isWanted ? 0 : Math.max(PAUSE_MS, idleMs));
    redraw();
  }
}

/** Loads everything now, for example after a change. */
export const refresh = () => pollers.forEach((poller) => poller.poll());

document.addEventListener("visibilitychange", refresh);
