// The tree as a map of its shards, coloured by leader, and the same as a table.

import { shardsOf } from "../lib/cluster.js";
import { bytes, count, nodeName, plural, visible } from "../lib/format.js";
import { filesLink } from "../lib/route.js";
import { layOut } from "../lib/treemap.js";
import { html, useSize, useState } from "../lib/ui.js";
import { withStatus } from "../parts/health.js";
import { Badge, Button, Card, Choice, Empty, Name, Table } from "../parts/widgets.js";

const PAGE_ROWS = 50;
/** The least weight of a tile, as a part of the mean, so that an empty shard stays visible. */
const WEIGHT_MIN = 0.06;

const MEASURES = {
  Size: { field: "bytes", format: bytes },
  Entries: {
    field: "entries",
    format: (it) => (it === null ? "unknown" : plural(it, "entry", "entries")),
  },
  Load: {
    field: "ops_per_second",
    format: (it) => (it === null ? "unknown" : `${count(it)} requests/s`),
  },
};

/** Steps of the golden angle give distant hues to consecutive nodes. */
const hue = (node) => ({ "--hue": (135 + node * 137.5) % 360 });

const Swatch = ({ node }) => html`<i class="swatch led" style=${hue(node)} />`;

/** Returns the names of a range as a half-open interval, to follow its directory. */
const namesOf = ({ names }) => (names ? visible(` [${names.start}, ${names.end ?? "…"})`) : "");

function Treemap({ shards, measure: { field, format }, nameOf, onChoose }) {
  const [ref, size] = useSize();
  const mean = shards.reduce((sum, it) => sum + it[field], 0) / shards.length || 1;
  const weightOf = (shard) => Math.max(shard[field], WEIGHT_MIN * mean);
  const tile = ({ shard, x, y, width, height }) => {
    const [path, figure] = [visible(shard.prefix) + namesOf(shard), format(shard[field])];
    return html`<div key=${shard.shard} class=${shard.leader === null ? "leaderless" : "led"}
      style=${{
        ...hue(shard.leader),
        left: `${x}px`,
        top: `${y}px`,
        width: `${width}px`,
        height: `${height}px`,
      }}
      title="${path}\n${figure}\nLeader: ${nameOf(shard.leader)}" onClick=${() => onChoose(shard)}>
      ${
        width > 64 &&
        height > 44 &&
        html`<strong class="cut">${path}</strong><span class="cut">${figure}</span>`
      }
    </div>`;
  };
  return html`<div class="treemap" ref=${ref} aria-hidden="true">
    ${layOut(shards, weightOf, size.width, size.height).map(tile)}
  </div>`;
}

function Row({ shard, nameOf }) {
  const { prefix, leader } = shard;
  return html`<tr>
    <td class="number">${shard.shard}</td>
    <td class="wide">
      <a href=${prefix[0] === "/" ? filesLink(prefix) : null}><${Name} of=${prefix} /></a>
      ${namesOf(shard)}
    </td>
    <td>${
      leader === null
        ? html`<${Badge} tone="critical">no leader<//>`
        : html`<${Swatch} node=${leader} />${nameOf(leader)}`
    }</td>
    <td>${shard.replicas.map(nameOf).join(", ")}</td>
    <td class="number">${count(shard.entries)}</td>
    <td class="number">${bytes(shard.bytes)}</td>
    <td class="number">${count(shard.ops_per_second)}</td>
  </tr>`;
}

export const Shards = withStatus(({ status }) => {
  const [by, setBy] = useState("Size");
  const [filter, setFilter] = useState("");
  const [limit, setLimit] = useState(PAGE_ROWS);
  const [shards, measure] = [shardsOf(status), MEASURES[by]];
  const names = new Map(status.nodes.map((it) => [it.node, nodeName(it)]));
  const nameOf = (node) => (node === null ? "none" : (names.get(node) ?? `node ${node}`));
  const leaders = [...Map.groupBy(shards, (it) => it.leader)].sort(([a], [b]) => a - b);
  const rows = status.shards
    .filter((it) => it.prefix !== "(removed)" && it.prefix.includes(filter))
    .sort(
      (a, b) => (b.leader === null) - (a.leader === null) || b[measure.field] - a[measure.field],
    );
  const choice = html`<${Choice} label="Measure" options=${Object.keys(MEASURES)}
    value=${by} onChange=${setBy} />`;
  const search = html`<input type="search" placeholder="Filter by path" aria-label="Filter by path"
    value=${filter} onInput=${(event) => setFilter(event.target.value)} />`;
  return html`<${Card} title="The tree in ${plural(shards.length, "shard")}" aside=${choice}>
      <${Treemap} shards=${shards} measure=${measure} nameOf=${nameOf}
        onChoose=${(it) => setFilter(it.prefix)} />
      <ul class="legend" aria-label="Leaders">
        ${leaders.map(([node, led]) =>
          node === null
            ? html`<li><i class="swatch leaderless" />${count(led.length)} without a leader</li>`
            : html`<li>
              <${Swatch} node=${node} />${nameOf(node)} <small>leads ${count(led.length)}</small>
            </li>`,
        )}
      </ul>
    <//>
    <${Card} title="Raft groups" aside=${search}>
      ${
        rows.length
          ? html`<${Table} label="Shards"
            headings=${["#Shard", "Path", "Leader", "Replicas", "#Entries", "#Size", "#Requests/s"]}>
            ${rows
              .slice(0, limit)
              .map((it) => html`<${Row} key=${it.shard} shard=${it} nameOf=${nameOf} />`)}
          <//>`
          : html`<${Empty} icon="shards" title="No shard matches" />`
      }
      ${
        rows.length > limit &&
        html`<${Button} onClick=${() => setLimit(limit + PAGE_ROWS)}>
          Show more (${count(rows.length - limit)} left)
        <//>`
      }
    <//>`;
});
