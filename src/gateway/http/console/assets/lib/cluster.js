// Polls the node, and for an operator the status of the cluster, while the tab is visible.

import { get, request, url } from "./api.js";
import { pause, Store } from "./ui.js";

const STATUS_INTERVAL_MS = 1000;
const PROBE_INTERVAL_MS = 2000;
const PROBE_TIMEOUT_MS = 4000;
/** A status of this age is marked as old. */
const STALE_MS = 4000;
/** How far the charts go back. */
const HISTORY_MS = 3_600_000;

/** `problem` is the error of the last probe. */
export const node = new Store({ problem: null });

/** `status` arrived at `time`. `samples` has the figures of the charts, oldest first. */
export const cluster = new Store({
  status: null,
  time: 0,
  isStale: false,
  error: null,
  samples: [],
});

/** The node answers both requests by itself. The first also notices a removed key. */
async function probe() {
  const options = { timeoutMs: PROBE_TIMEOUT_MS, read: (response) => response.text() };
  try {
    await request("GET", url("whoami"), options);
    await request("GET", "readyz", options);
    node.set({ problem: null });
  } catch (problem) {
    node.set({ problem });
  }
}

function figuresOf(nodes) {
  const figures = (name) => nodes.map((it) => it.traffic?.[name]).filter((it) => it != null);
  const sum = (name) => (figures(name).length ? figures(name).reduce((a, b) => a + b) : null);
  const worst = (name) => (figures(name).length ? Math.max(...figures(name)) : null);
  return {
    requests: sum("requests_per_second"),
    errors: sum("errors_per_second"),
    p50: worst("latency_p50_us"),
    p99: worst("latency_p99_us"),
    read: sum("read_bytes_per_second"),
    written: sum("written_bytes_per_second"),
  };
}

const sample = ({ nodes, ring }, time) => ({
  time,
  ...figuresOf(nodes),
  missing: ringCount(ring, "under_replicated"),
  excess: ringCount(ring, "moving"),
});

/** Until every node has counted its chunks, a count of 0 says nothing. */
export const ringCount = (ring, name) => ring[name] || (ring.counted_ms_ago === null ? null : 0);

/** Appends a sample. If the last one is more than `reachMs` older, two without figures mark the gap. */
function append(samples, next, reachMs) {
  const last = samples.at(-1);
  if (last && next.time <= last.time) return;
  if (last && next.time - last.time > reachMs) {
    samples.push({ time: last.time + 1 }, { time: next.time - 1 });
  }
  samples.push(next);
}

/** Appends what the node has recorded since the last sample. Returns how far the newest sample reaches. */
async function catchUp(samples) {
  // Without the history, the charts only have a gap.
  const options = { timeoutMs: PROBE_TIMEOUT_MS };
  const history = await request("GET", url("status/history"), options).catch(() => null);
  if (!history) return STALE_MS;
  const now = Date.now();
  const reachMs = 1.5 * history.interval_ms;
  for (const { ms_ago, traffic, under_replicated: missing, moving: excess } of history.points) {
    append(samples, { time: now - ms_ago, ...figuresOf([{ traffic }]), missing, excess }, reachMs);
  }
  return reachMs;
}

let staleTimer;

async function refresh() {
  try {
    const status = await get(url("status"));
    // The clock of this computer may have been set back.
    const isKept = ({ time }) => time > Date.now() - HISTORY_MS && time < Date.now();
    const samples = cluster.state.samples.filter(isKept);
    const reachMs = Date.now() - cluster.state.time > STALE_MS ? await catchUp(samples) : STALE_MS;
    const time = Date.now();
    append(samples, sample(status, time), reachMs);
    cluster.set({ status, time, samples, isStale: false, error: null });
    clearTimeout(staleTimer);
    staleTimer = setTimeout(() => cluster.set({ isStale: true }), STALE_MS);
  } catch (error) {
    cluster.set({ error, isStale: true });
  }
}

async function repeat(step, intervalMs) {
  for (;;) {
    await step();
    await pause(intervalMs);
  }
}

/** Call it once. The page is loaded again when the session ends. */
export function startPolling(me) {
  repeat(probe, PROBE_INTERVAL_MS);
  if (me.isOperator) repeat(refresh, STATUS_INTERVAL_MS);
}

export const isDown = (member) => ["silent", "offline"].includes(member.state);

/** The groups that own a part of the tree. */
export const shardsOf = (status) => status.shards.filter((it) => it.prefix.startsWith("/"));
