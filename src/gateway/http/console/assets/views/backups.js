// The backups, mirrors and snapshot schedules that the key may see, those with a problem first.

import { get, url } from "../lib/api.js";
import { date, duration, exact } from "../lib/format.js";
import { filesLink } from "../lib/route.js";
import { html, useLoad, useState } from "../lib/ui.js";
import { Badge, Button, Card, Failure, Loaded, Name, Prose, Table } from "../parts/widgets.js";

const HEADINGS = ["Directory", "State", "Last success"];
const PAGE_ROWS = 50;
/** A listing asks every shard. */
const INTERVAL_MS = 30_000;

const KINDS = [
  ["backup", "Backups", "backup create"],
  ["mirror", "Mirrors", "mirror"],
  ["schedule", "Snapshot schedules", "snapshot schedule set"],
];

const CAUSES = {
  partial: "some entries were not copied",
  unavailable: "a cluster or the repository did not respond",
  not_found: "the snapshot, the repository or a directory is missing",
  no_space: "there is no space, or a limit is reached",
  conflict: "the target or the snapshot has changed",
  locked: "the target is locked",
  denied: "permission was denied",
  corrupt: "data is corrupt",
};

const rank = (it) => (it.error ? 2 : it.overdue ? 1 : 0);

function state(it) {
  if (it.error) return ["critical", "Failing"];
  if (it.overdue) return ["warning", "Overdue"];
  return it.last ? ["good", "OK"] : ["info", "Waiting"];
}

function details(it) {
  if (it.every_ms) return `every ${exact(it.every_ms, "milliseconds")}${it.error ? `: ${it.error}` : ""}`;
  return it.error ? `failed on ${date(it.failed)}: ${CAUSES[it.error] ?? "see its output"}` : "";
}

function row(it) {
  const [tone, label] = state(it);
  return html`<tr>
    <td class="wide">
      <a href=${filesLink(it.path)}><${Name} of=${it.path} /></a>
      <small><${Prose} of=${details(it)} /></small>
    </td>
    <td><${Badge} tone=${tone}>${label}<//></td>
    <td>${it.last ? `${date(it.last)} (${duration(it.age_ms)} ago)` : "Never"}</td>
  </tr>`;
}

function Jobs({ title, verb, jobs }) {
  const [limit, setLimit] = useState(PAGE_ROWS);
  const more = html`<${Button} onClick=${() => setLimit(limit + PAGE_ROWS)}>Show more<//>`;
  const table = html`<${Table} label=${title} headings=${HEADINGS} wraps>
    ${jobs.slice(0, limit).map(row)}
  <//>${jobs.length > limit && more}`;
  return html`<${Card} title=${title}>
    ${jobs.length ? table : html`<p>None. See <code>dfs ${verb}</code>.</p>`}
  <//>`;
}

export function Backups({ me }) {
  const result = useLoad(
    (signal) => get(url("protection", me.key.prefix), signal),
    [],
    () => INTERVAL_MS,
  );
  const show = ({ jobs, errors }) => html`
    <${Failure} title="This page is incomplete." error=${errors[0]} />
    ${KINDS.map(([kind, title, verb]) => {
      const own = jobs.filter((it) => it.kind === kind).sort((a, b) => rank(b) - rank(a));
      return html`<${Jobs} title=${title} verb=${verb} jobs=${own} />`;
    })}`;
  return html`<${Loaded} result=${result} what="the backups">${show}<//>`;
}
