// Polls the node, and for an operator the status of the cluster, while the tab is visible.

import { get, request, url } from "./api.js";
import { pause, Store } from "./ui.js";

const STATUS_INTERVAL_MS = 1000;
const PROBE_INTERVAL_MS = 2000;
const PROBE_TIMEOUT_MS = 4000;
/** A status of this age is marked as old. */
const STALE_MS = 4000;
/** How far the charts go back. */
const HISTORY_MS = 300_000;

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

function sample({ nodes, ring }, time) {
  const figures = (name) => nodes.map((it) => it.traffic?.[name]).filter((it) => it != null);
  const sum = (name) => (figures(name).length ? figures(name).reduce((a, b) => a + b) : null);
  const worst = (name) => (figures(name).length ? Math.max(...figures(name)) : null);
  return {
    time,
    requests: sum("requests_per_second"),
    errors: sum("errors_per_second"),
    p50: worst("latency_p50_us"),
    p99: worst("latency_p99_us"),
    read: sum("read_bytes_per_second"),
    written: sum("written_bytes_per_second"),
    missing: ringCount(ring, "under_replicated"),
    excess: ringCount(ring, "moving"),
  };
}

/** Until every node has counted its chunks, a count of 0 says nothing. */
export const ringCount = (ring, name) => ring[name] || (ring.counted_ms_ago === null ? null : 0);

let staleTimer;

async function refresh() {
  try {
    const [status, time] = [await get(url("status")), Date.now()];
    const samples = cluster.state.samples.filter((it) => it.time > time - HISTORY_MS);
    // A sample without figures leaves a gap in the charts.
    if (time - cluster.state.time > STALE_MS && samples.length) samples.push({ time: time - 1 });
    samples.push(sample(status, time));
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
