// Preact with htm's templates, and the hooks that the views share. Templates insert every value as
// text, never as markup.

import { useEffect, useLayoutEffect, useRef, useState } from "../vendor/hooks.js";
import htm from "../vendor/htm.js";
import { h } from "../vendor/preact.js";

export { useEffect, useLayoutEffect, useMemo, useRef, useState } from "../vendor/hooks.js";
export { render } from "../vendor/preact.js";

export const html = htm.bind(h);

export const RETRY_MS = 2000;

/** State that several components show. `set` replaces the given fields. */
export class Store {
  listeners = new Set();

  constructor(state) {
    this.state = state;
  }

  set(fields) {
    this.state = { ...this.state, ...fields };
    for (const listener of this.listeners) listener(this.state);
  }
}

export function useStore(store) {
  const [, update] = useState(store.state);
  useLayoutEffect(() => {
    store.listeners.add(update);
    update(store.state);
    return () => store.listeners.delete(update);
  }, [store]);
  return store.state;
}

/** Waits, and then for as long as the tab is hidden: a hidden console sends no requests. */
export async function pause(ms) {
  await new Promise((done) => setTimeout(done, ms));
  while (document.hidden) {
    await new Promise((done) => addEventListener("visibilitychange", done, { once: true }));
  }
}

/**
 * Calls `load(signal)` whenever `inputs` change, after a transient failure, and again after
 * `intervalOf(data)` milliseconds if that is given. The last `data` stays while a later call runs or fails.
 */
export function useLoad(load, inputs, intervalOf) {
  const [result, setResult] = useState({});
  const [round, setRound] = useState(0);
  useEffect(() => {
    const stop = new AbortController();
    (async () => {
      while (!stop.signal.aborted) {
        const next = await load(stop.signal).then(
          (data) => ({ data, error: null }),
          (error) => ({ error }),
        );
        if (stop.signal.aborted) return;
        setResult((last) => ({ ...last, ...next }));
        const delay = next.error?.isTransient ? RETRY_MS : intervalOf?.(next.data);
        if (!delay) return;
        await pause(delay);
      }
    })();
    return () => stop.abort();
  }, [...inputs, round]);
  return { ...result, reload: () => setRound((it) => it + 1) };
}

/** Returns a ref for an element, and that element's size. */
export function useSize() {
  const ref = useRef();
  const [size, setSize] = useState({ width: 0, height: 0 });
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => setSize(entry.contentRect));
    observer.observe(ref.current);
    return () => observer.disconnect();
  }, []);
  return [ref, size];
}
