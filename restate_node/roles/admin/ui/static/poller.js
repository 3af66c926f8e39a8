// Repeats a load: one at a time, not in a hidden tab, and less often when answers are slow.
// After a user has acted, the first pauses are short, because the effect often follows at once.

import { redraw } from "./dom.js";

const FIRST_PAUSE_MS = 250;
const PAUSE_MS = 2000;
const PAUSE_MS_MAX = 30_000;
const IDLE_FACTOR = 4;
const OLD_AFTER_MS = 2 * PAUSE_MS_MAX;
const pollers = new Set();

export class Poller {
  /** Why the last load failed, or null. */
  error = null;
  #load;
  #timer;
  #loadedAt = null;
  #costMs = 0;
  #pauseMs = FIRST_PAUSE_MS;
  #isLoading = false;
  #isWanted = false;
  #isUrgent = false;

  constructor(load) {
    this.#load = load;
    pollers.add(this);
    this.#poll();
  }

  /** The age of what is loaded, if the last load has failed or is long ago. Otherwise 0. */
  get outdatedMs() {
    const ageMs = Date.now() - (this.#loadedAt ?? Date.now());
    return this.error || ageMs > OLD_AFTER_MS ? ageMs : 0;
  }

  refresh() {
    this.#pauseMs = FIRST_PAUSE_MS;
    this.#poll();
  }

  refreshEvenIfHidden() {
    this.#isUrgent = true;
    this.#poll();
  }

  stop() {
    pollers.delete(this);
  }

  async #poll() {
    clearTimeout(this.#timer);
    this.#isWanted = true;
    if (this.#isLoading || (document.hidden && !this.#isUrgent) || !pollers.has(this)) return;
    [this.#isLoading, this.#isWanted, this.#isUrgent] = [true, false, false];
    const began = performance.now();
    try {
      await this.#load();
      [this.error, this.#loadedAt] = [null, Date.now()];
    } catch (error) {
      [this.error, this.#pauseMs] = [error, PAUSE_MS];
    }
    // One slow answer, such as the first of the SQL engine, does not slow the web UI down.
    const costMs = this.error ? 0 : performance.now() - began;
    const idleMs = Math.min(IDLE_FACTOR * Math.min(costMs, this.#costMs), PAUSE_MS_MAX);
    [this.#isLoading, this.#costMs] = [false, costMs];
    const pauseMs = this.#isWanted ? 0 : Math.max(this.#pauseMs, idleMs);
    this.#timer = setTimeout(() => this.#poll(), pauseMs);
    this.#pauseMs = Math.min(2 * this.#pauseMs, PAUSE_MS);
    redraw();
  }
}

/** Loads everything now, for example after a change. */
export const refresh = () => pollers.forEach((poller) => poller.refresh());

document.addEventListener("visibilitychange", refresh);
