// Uploads files, a few at a time. An existing file is replaced only if the user says so, and only in
// the version that the user was asked about.

import { get, join, parentOf, putFile, request, url } from "../lib/api.js";
import { Store } from "../lib/ui.js";

/** Leaves some of the browser's six connections for the watch and the status. */
const PARALLEL_MAX = 2;
const REDRAW_MS = 100;

/** An upload's `state` is `waiting`, `sending`, `exists`, `failed`, `skipped` or `done`. */
export const queue = new Store({ uploads: [] });

export const isActive = ({ state }) => state === "waiting" || state === "sending";

let [running, timer] = [0, null];

function redraw() {
  timer ??= setTimeout(() => {
    timer = null;
    queue.set({});
  }, REDRAW_MS);
}

/** Returns the entry at a path, or null. */
const find = (path, signal) =>
  get(url("entries", path), signal).catch((error) =>
    error.status === 404 ? null : Promise.reject(error),
  );

async function send(upload, signal) {
  const { path, file, makeDirectory, replaces } = upload;
  await makeDirectory(file ? parentOf(path) : path);
  if (!file) return { state: "done" };
  // The condition would reject it too, but a browser reports that only after the last byte.
  const existing = await find(path, signal);
  if (existing && existing.kind !== "file")
    throw new Error("something other than a file has this name");
  if (existing && existing.etag !== replaces) return { state: "exists", etag: existing.etag };
  const headers = existing ? { "If-Match": `"${replaces}"` } : { "If-None-Match": "*" };
  const onProgress = (sent) => ((upload.sent = sent), redraw());
  await putFile(path, file, { headers, signal, onProgress });
  return { state: "done" };
}

function advance() {
  redraw();
  const upload = running < PARALLEL_MAX && queue.state.uploads.find((it) => it.state === "waiting");
  if (!upload) return;
  const stop = new AbortController();
  Object.assign(upload, { state: "sending", sent: 0, stop });
  running++;
  send(upload, stop.signal)
    .catch((error) => (stop.signal.aborted ? { state: "skipped" } : { state: "failed", error }))
    .then((result) => {
      Object.assign(upload, result);
      running--;
      advance();
    });
  advance();
}

/** Each item has a `name` below `directory`, and a `file` unless it is a directory. */
export function enqueue(directory, items) {
  const made = new Set([directory]);
  async function makeDirectory(path) {
    if (!made.has(path)) await request("PUT", url("dirs", path, { parents: true }));
    made.add(path);
  }
  const added = items.map(({ name, file }) => ({
    path: join(directory, name),
    file,
    makeDirectory,
    state: "waiting",
  }));
  queue.set({ uploads: queue.state.uploads.concat(added) });
  advance();
}

/** Sends uploads again. Those that found a file now replace it. */
export function retry(uploads) {
  for (const it of uploads) Object.assign(it, { state: "waiting", replaces: it.etag });
  advance();
}

export function skip(uploads) {
  for (const it of uploads) {
    if (it.state === "sending") it.stop.abort();
    else it.state = "skipped";
  }
  redraw();
}

export const chosenItems = (files) =>
  [...files].map((file) => ({ name: file.webkitRelativePath || file.name, file }));

/** Returns the items of a drop, with everything in its directories. Call it during the event. */
export async function droppedItems(transfer) {
  const entries = [...transfer.items].map((it) => it.webkitGetAsEntry()).filter(Boolean);
  if (!entries.length) return chosenItems(transfer.files);
  const items = [];
  for (const entry of entries) {
    const name = entry.fullPath.slice(1);
    items.push({ name, file: entry.isFile && (await new Promise(entry.file.bind(entry))) });
    const reader = entry.isDirectory && entry.createReader();
    for (let part; reader && (part = await new Promise(reader.readEntries.bind(reader))).length;) {
      entries.push(...part);
    }
  }
  return items;
}

addEventListener(
  "beforeunload",
  (event) => queue.state.uploads.some(isActive) && event.preventDefault(),
);
