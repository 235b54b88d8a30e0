// The drain of one node: its dry run, its progress, and cancelling it.

import { get, request, url } from "../lib/api.js";
import { cluster } from "../lib/cluster.js";
import { bytes, count, nodeName, plural } from "../lib/format.js";
import { html, useLoad, useState } from "../lib/ui.js";
import { Check, Dialog, report, show, useDialog } from "../parts/dialog.js";
import { Button, Facts, Failure, Loaded, Meter, Notice, Prose, Table } from "../parts/widgets.js";

const INTERVAL_MS = 2000;
/** Obstacles are shown once nothing has moved for this long. Most vanish sooner. */
const STUCK_MS = 8000;

const target = (node, query) => url("drains", `/${node.node}`, query);

/** The last progress of each drain that this tab has seen, by node. */
const seen = new Map();

/** Adds up what the other nodes copy. Their counters start again when they do. */
async function poll(node, signal) {
  const now = await get(target(node), signal);
  const last = (now.draining && seen.get(node.node)) || { ...now, total: now.stored_bytes, copied: 0 };
  let { copied, total, movedAt = Date.now() } = last;
  for (const [id, counter] of Object.entries(now.copied_bytes)) {
    const before = last.copied_bytes[id] ?? counter;
    copied += counter >= before ? counter - before : counter;
  }
  if (copied !== last.copied || now.replicas !== last.replicas) movedAt = Date.now();
  seen.set(node.node, { ...now, copied, total, movedAt });
  return seen.get(node.node);
}

function Impact({ moves, risk }) {
  const facts = {
    "Data to copy": `about ${bytes(moves.bytes)}`,
    "Chunk copies": count(moves.chunks),
    Replicas: count(moves.replicas),
    Leaderships: count(moves.leaders),
    "Failures tolerated at first": risk.failures_tolerated,
    Afterwards: moves.failures_tolerated,
  };
  const row = (it) => html`<tr>
    <td>${nodeName(cluster.state.status.nodes.find(({ node }) => node === it.node) ?? it)}</td>
    ${[bytes(it.bytes), it.replicas, bytes(it.available)].map((text) => html`<td class="number">${text}</td>`)}
    <td>${{ true: "yes", false: "no" }[it.fits] ?? "unknown"}</td>
  </tr>`;
  const risks = [...risk.reasons];
  if (moves.receivers.some((it) => it.fits === false)) risks.push("it does not fit; add a node or free space");
  if (moves.failures_tolerated < risk.failures_tolerated) risks.push("the cluster will tolerate fewer failures");
  return html`<${Facts} facts=${facts} />
    ${
      moves.receivers.length > 0 &&
      html`<${Table} label="Receivers" headings=${["To", "#Data", "#Replicas", "#Free", "Fits"]}>
        ${moves.receivers.map(row)}
      <//>`
    }
    ${risks.map((it) => html`<${Notice} tone="warning"><${Prose} of=${it} />.<//>`)}
    ${risks.length > 0 && html`<${Check} label="Drain it all the same" required />`}`;
}

function Start({ node, dryRun, error, onClose }) {
  const title = `Drain ${nodeName(node)}?`;
  if (error) {
    return html`<${Dialog} title=${title} action="Close" onClose=${onClose}><${Failure} error=${error} showsHint /><//>`;
  }
  async function start() {
    await poll(node);
    await request("PUT", target(node));
    show({ text: "The drain has started." });
  }
  return html`<${Dialog} title=${title} action="Start drain" kind="danger" isWide showsHint
    onSubmit=${start} onClose=${onClose}>
    <p>A drain moves all data to the other nodes, and can be cancelled. Nothing has changed yet.</p>
    <${Impact} ...${dryRun} />
  <//>`;
}

function Progress({ node, drained, copied, total, replicas, obstacles, movedAt }) {
  if (drained) {
    return html`<${Notice} tone="good" title="Drained.">
      <code>dfs node rm ${node.node}</code> removes it for good.
    <//>`;
  }
  const stuck = Date.now() - movedAt > STUCK_MS ? obstacles : [];
  return html`<${Meter} label="Drain" fraction=${total && copied / total} />
    <small>${bytes(Math.min(copied, total))} of about ${bytes(total)} copied while this tab watched;
      ${" "}${plural(replicas, "replica")} left.</small>
    ${stuck.map((it) => html`<${Notice} tone="warning" title="The drain is stuck."><${Prose} of=${it} />.<//>`)}`;
}

export function Drain({ node }) {
  const isDraining = node.state === "draining";
  const result = useLoad(
    async (signal) => (isDraining ? poll(node, signal) : void seen.delete(node.node)),
    [isDraining],
    () => isDraining && INTERVAL_MS,
  );
  const [dialog, open] = useDialog();
  const [isBusy, setBusy] = useState(false);
  async function tryDrain() {
    if (isBusy) return;
    setBusy(true);
    await request("PUT", target(node, { dry_run: true })).then(
      (dryRun) => open(Start, { node, dryRun }),
      (error) => open(Start, { node, error }),
    );
    setBusy(false);
  }
  const cancel = () => report(request("DELETE", target(node)).then(result.reload), "The node is back in service.");
  const progress = (it) => it.draining && html`<${Progress} node=${node} ...${it} />
    <${Button} onClick=${cancel}>${it.drained ? "Return to service" : "Cancel drain"}<//>`;
  return html`<div class="drain">${
    isDraining
      ? html`<${Loaded} result=${result} what="the progress">${progress}<//>`
      : html`<${Button} aria-busy=${isBusy} onClick=${tryDrain}>Drain…<//>`
  }</div>${dialog}`;
}
