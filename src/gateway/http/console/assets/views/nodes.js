// The nodes by zone and rack, with their disks.

import { Drain } from "../admin/drain.js";
import { isDown } from "../lib/cluster.js";
import { bytes, count, date, duration, latency, nodeName, plural } from "../lib/format.js";
import { html } from "../lib/ui.js";
import { Checks, withStatus } from "../parts/health.js";
import { Badge, Card, Facts, Meter, Name, Table } from "../parts/widgets.js";

const TONES = {
  healthy: "good",
  rebalancing: "good",
  drained: "info",
  warning: "warning",
  draining: "warning",
};

const DISK_HEADINGS = [
  "Node",
  "Path",
  "State",
  "#Size",
  "#Used",
  "#Chunks",
  "#I/O errors",
  "#Corrupt",
  "Last scrub",
];
/** A longer table would slow every refresh down. */
const DISK_ROWS_MAX = 500;

const toneOf = (state) => TONES[state] ?? "critical";

const grouped = (nodes, field) =>
  [...Map.groupBy(nodes, (it) => it[field])].sort(([a], [b]) => a.localeCompare(b));

function Disk({ disk: { path, state, total, available }, nodeState }) {
  const used = total ? total - available : null;
  const tone = state !== "healthy" ? toneOf(state) : nodeState === "healthy" ? "" : nodeState;
  return html`<div class="disk">
    <p>
      <span class="cut" title=${path}><${Name} of=${path} /></span>
      ${state !== "healthy" && html`<${Badge} tone=${toneOf(state)}>${state}<//>`}
      <small>${used === null ? "size unknown" : `${bytes(used)} of ${bytes(total)}`}</small>
    </p>
    ${used !== null && html`<${Meter} label="Used space" fraction=${used / total} tone=${tone} />`}
  </div>`;
}

function Node({ node, checks, me }) {
  const { traffic, reported_ms_ago: age } = node;
  // A node of an earlier version reports only the sum of its disks.
  const sum = {
    path: "All disks",
    state: "healthy",
    total: node.disk_total,
    available: node.disk_available,
  };
  const facts = {
    "Requests/s": count(traffic?.requests_per_second),
    "99th percentile": traffic?.latency_p99_us === null ? "idle" : latency(traffic?.latency_p99_us),
    Leads: plural(node.leaders, "group"),
    Chunks: count(node.chunks),
    "Chunk data": bytes(node.chunk_bytes),
    Uptime: duration(node.uptime_ms),
  };
  return html`<article class="card node" aria-label=${nodeName(node)}>
    <header>
      <div>
        <h4>${nodeName(node)}</h4>
        <small>${node.name && html`<${Name} of=${node.name} /> · `}${node.address} · ${node.version}</small>
      </div>
      <${Badge} tone=${toneOf(node.state)}>${node.state}<//>
    </header>
    ${
      isDown(node)
        ? html`<small>
          Its figures are unknown.${age !== null && ` It last reported ${duration(age)} ago.`}
        </small>`
        : html`<${Facts} facts=${facts} />
          ${(node.disks.length ? node.disks : [sum]).map(
            (disk) => html`<${Disk} disk=${disk} nodeState=${node.state} />`,
          )}`
    }
    <${Checks} checks=${checks.filter((it) => it.subject === `node ${node.node}`)} />
    ${me.mayAdminister && html`<${Drain} node=${node} />`}
  </article>`;
}

/** Zones and racks share a row if they fit, each as wide as its nodes. */
const widthOf = (nodes) => ({ "--nodes": nodes.length });

function Zone({ name, nodes, checks, me }) {
  const up = nodes.filter((it) => !isDown(it)).length;
  const rack = ([name, members]) => html`<div key=${name} class="rack" style=${widthOf(members)}>
    <h3>${name ? html`Rack <${Name} of=${name} />` : "No rack"}</h3>
    <div class="nodes">
      ${members.map((it) => html`<${Node} key=${it.node} node=${it} checks=${checks} me=${me} />`)}
    </div>
  </div>`;
  return html`<section class="zone" style=${widthOf(nodes)}>
    <header>
      <h2>${name ? html`Zone <${Name} of=${name} />` : "No zone"}</h2>
      <small>${up} of ${plural(nodes.length, "node")} up</small>
    </header>
    <div class="groups">${grouped(nodes, "rack").map(rack)}</div>
  </section>`;
}

function DiskRow({ node, disk }) {
  const figure = (format, value) => html`<td class="number">${value === null ? "–" : format(value)}</td>`;
  const never = disk.chunks === null ? "–" : "never";
  return html`<tr>
    <td>${nodeName(node)}</td>
    <td class="wide"><${Name} of=${disk.path} />${disk.reason && html`<small><${Name} of=${disk.reason} /></small>`}</td>
    <td>
      ${
        isDown(node)
          ? html`<${Badge} tone="critical">node ${node.state}<//> <small>was ${disk.state}</small>`
          : html`<${Badge} tone=${toneOf(disk.state)}>${disk.state}<//>`
      }
    </td>
    ${figure(bytes, disk.total)}${figure(bytes, disk.used)}${figure(count, disk.chunks)}
    ${figure(count, disk.io_errors)}${figure(count, disk.corrupt_chunks)}
    <td>${disk.scrubbed ? date(disk.scrubbed) : never}</td>
  </tr>`;
}

/** The table of `dfs disk ls`. The disks that need attention come first. */
function Disks({ nodes }) {
  const isFine = ({ node, disk }) =>
    !isDown(node) && disk.state === "healthy" && !disk.io_errors && !disk.corrupt_chunks;
  const rows = nodes.flatMap((node) => node.disks.map((disk) => ({ node, disk })));
  const shown = rows.sort((a, b) => isFine(a) - isFine(b)).slice(0, DISK_ROWS_MAX);
  const aside =
    rows.length > shown.length && html`<small>${count(shown.length)} of ${count(rows.length)}</small>`;
  return html`<${Card} title="Disks" aside=${aside}>
    <${Table} label="Disks of all nodes" headings=${DISK_HEADINGS}>
      ${shown.map(({ node, disk }) => html`<${DiskRow} node=${node} disk=${disk} />`)}
    <//>
  <//>`;
}

export const Nodes = withStatus(({ status, me }) => {
  const zone = ([name, nodes]) =>
    html`<${Zone} key=${name} name=${name} nodes=${nodes} checks=${status.checks} me=${me} />`;
  return html`<div class="groups">${grouped(status.nodes, "zone").map(zone)}</div>
    <${Disks} nodes=${status.nodes} />`;
});
