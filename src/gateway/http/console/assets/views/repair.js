// The copies of chunks that are missing, misplaced or lost, and the progress of their repair.

import { ringCount } from "../lib/cluster.js";
import { count, duration, plural, shortCount } from "../lib/format.js";
import { html } from "../lib/ui.js";
import { Chart, COLOURS } from "../parts/chart.js";
import { Checks, LostFiles, withStatus } from "../parts/health.js";
import { Card, Empty, Figure, Meter } from "../parts/widgets.js";

const CODES = [
  "data_lost",
  "corruption",
  "disk_failed",
  "under_replicated",
  "misplaced",
  "rebalancing",
  "few_nodes",
  "few_replicas",
  "node_down",
  "node_draining",
];

const LINES = [
  { name: "missing", label: "Missing", colour: COLOURS.amber },
  { name: "excess", label: "Excess", colour: COLOURS.blue },
];

/** Measures from the highest count since the last time that nothing was missing. */
function Progress({ samples }) {
  const now = samples.at(-1);
  const current = samples.slice(samples.findLastIndex((it) => it.missing === 0) + 1);
  const peak = current.reduce((a, b) => (b.missing >= a.missing ? b : a), now);
  const done = peak.missing - now.missing;
  const left = done > 0 && duration(((now.time - peak.time) * now.missing) / done);
  return html`<p>
      <strong>${plural(now.missing, "copy", "copies")} to make.</strong>${" "}
      ${
        left
          ? `${count(done)} made in the last ${duration(now.time - peak.time)}; about ${left} left.`
          : "The count has not fallen yet."
      }
    </p>
    <${Meter} label="Repair" fraction=${done / peak.missing} />`;
}

function State({ ring, checks, samples }) {
  if (ring.under_replicated > 0) return html`<${Progress} samples=${samples} />`;
  if (checks.length || ring.lost) return null;
  if (ring.moving)
    return html`<${Empty} icon="repair" title="Only excess copies are left">
      Their nodes delete them in the background.
    <//>`;
  return ring.counted_ms_ago === null
    ? html`<${Empty} icon="repair" title="The nodes are counting their copies" />`
    : html`<${Empty} icon="good" title="Nothing to repair">Every chunk has all its copies or fragments.<//>`;
}

export const Repair = withStatus(({ status: { ring, checks, lost_files }, samples }) => {
  const figure = (label, name, note) =>
    html`<${Figure} label=${label} value=${count(ringCount(ring, name))} note=${note} />`;
  const related = checks.filter((it) => CODES.includes(it.code));
  const age = ring.counted_ms_ago;
  const aside = html`<small>
    ${age === null ? "not all nodes have counted yet" : `counted ${duration(age)} ago`}
  </small>`;
  return html`<div class="figures">
      ${figure("Missing copies", "under_replicated", "not yet on their owner")}
      ${figure("Waiting for a node", "without_node", "no node can take them")}
      ${figure("Excess copies", "moving", "on a former owner")}
      ${figure("Lost copies", "lost", "cannot be restored")}
    </div>
    <${LostFiles} files=${lost_files} />
    <${Card} title="Progress" aside=${aside}>
      <${State} ring=${ring} checks=${related} samples=${samples} />
      <${Checks} checks=${related} />
    <//>
    <${Chart} title="Copies to make and to remove" samples=${samples} lines=${LINES}
      format=${shortCount} />`;
});
