// The entries of one directory, loaded as far as the user looks and kept current by a watch.
//
// The names are divided into pages, each from `after` (exclusive) to `last`; `null` is an open end.
// A page is loaded when it is stale and in view. If it has more entries than one response, the rest
// becomes a new, stale page. So scrolling and live updates are one mechanism, and a change costs
// one request at most, whatever the size of the directory.

import { get, nameOf, parentOf, snapshotOf, url, watch } from "../lib/api.js";
import { pause, RETRY_MS, Store } from "../lib/ui.js";

const PAGE_ENTRIES = 500;
/** Pages this many rows beyond the screen count as in view. */
export const MARGIN_ROWS = 200;
/** The least time between two refreshes, which bounds the load that a busy directory causes. */
const REFRESH_MS = 400;

const encoder = new TextEncoder();

/** Compares names as the cluster does, by their UTF-8 bytes. */
function isAfter(a, b) {
  const [x, y] = [encoder.encode(a), encoder.encode(b)];
  const index = x.findIndex((byte, at) => byte !== y[at]);
  return index >= 0 && x[index] > (y[index] ?? -1);
}

/** Returns a valid name just before all names that start with `prefix`. */
function justBefore(prefix) {
  const characters = [...prefix];
  const previous = String.fromCodePoint(characters.pop().codePointAt(0) - 1);
  return `${characters.join("")}${previous.replace("/", ".")}\u{10ffff}`;
}

export class Listing extends Store {
  #view = [0, 0];
  #isLoading = false;
  #signal;

  /** Lists the names in `path` that start with `prefix`. `entries` is null until some are loaded. */
  constructor(path, prefix) {
    super({ entries: null, isComplete: false, isLive: false, error: null, changes: 0 });
    [this.path, this.prefix] = [path, prefix];
    const [after, last] = prefix ? [justBefore(prefix), `${prefix}\u{10ffff}`] : [null, null];
    this.pages = [{ after, last, entries: null, isStale: true }];
  }

  /** Loads and watches until the returned function is called. */
  start() {
    const stop = new AbortController();
    this.#signal = stop.signal;
    this.#load();
    if (!snapshotOf(this.path)) this.#follow();
    return () => stop.abort();
  }

  setView(firstRow, lastRow) {
    this.#view = [firstRow, lastRow];
    this.#load();
  }

  /** Marks the page with this name as stale, or all pages. */
  invalidate(name) {
    const page = name && this.pages.find(({ last }) => last === null || !isAfter(name, last));
    for (const it of name ? [page] : this.pages) if (it) it.isStale = true;
    this.#load();
  }

  async #follow() {
    while (!this.#signal.aborted) {
      // A browser opens only six connections to a node, so a hidden tab gives its own up.
      const hidden = new AbortController();
      addEventListener("visibilitychange", () => hidden.abort(), { signal: hidden.signal });
      const signal = AbortSignal.any([this.#signal, hidden.signal]);
      await watch(this.path, signal, (name, data) => this.#onEvent(name, data)).catch(() => {});
      hidden.abort();
      this.set({ isLive: false });
      await pause(RETRY_MS);
    }
  }

  #onEvent(name, { path, from }) {
    if (name === "change") {
      for (const it of [path, from].filter(Boolean)) {
        this.invalidate(parentOf(it) === this.path ? nameOf(it) : null);
      }
    } else if (name === "error" || !this.state.isLive) {
      // Anything may have changed before the watch started.
      this.set({ isLive: name !== "error" });
      this.invalidate();
    }
  }

  #nextPage() {
    let row = 0;
    return this.pages.find(({ entries, isStale }) => {
      const first = row;
      row += entries?.length ?? 0;
      return isStale && first <= this.#view[1] + MARGIN_ROWS && row >= this.#view[0] - MARGIN_ROWS;
    });
  }

  async #load() {
    if (this.#isLoading || !this.#signal) return;
    this.#isLoading = true;
    for (let page; !this.#signal.aborted && (page = this.#nextPage());) {
      const isRefresh = page.entries !== null;
      page.isStale = false;
      try {
        await this.#loadPage(page);
        if (isRefresh) await pause(REFRESH_MS);
      } catch (error) {
        page.isStale = true;
        this.set(error.isTransient ? { error } : { error, entries: null });
        if (!error.isTransient) break;
        await pause(RETRY_MS);
      }
    }
    this.#isLoading = false;
  }

  async #loadPage(page) {
    const { after, last } = page;
    const { entries, next } = await get(
      url("dirs", this.path, { after, limit: PAGE_ENTRIES }),
      this.#signal,
    );
    const isInside = ({ name }) =>
      name.startsWith(this.prefix) && (last === null || !isAfter(name, last));
    page.entries = entries.filter(isInside);
    if (next !== null && (last === null || isAfter(last, next))) {
      this.pages.splice(this.pages.indexOf(page) + 1, 0, {
        after: next,
        last,
        entries: null,
        isStale: true,
      });
      page.last = next;
    }
    this.set({
      entries: [].concat(...this.pages.map((it) => it.entries ?? [])),
      isComplete: this.pages.every((it) => it.entries),
      error: null,
      changes: this.state.changes + 1,
    });
  }
}
