// The newest part of the cluster's event log.

import { get, url } from "../lib/api.js";
import { exactDate } from "../lib/format.js";
import { html, useLoad, useState } from "../lib/ui.js";
import { Badge, Card, Choice, Empty, Loaded, Notice, Prose, Table } from "../parts/widgets.js";

const EVENTS_MAX = 200;
const INTERVAL_MS = 2000;

const FILTERS = {
  All: ["info", "warning", "critical"],
  Problems: ["warning", "critical"],
  Critical: ["critical"],
};

const Row = ({ event }) => html`<tr>
  <td><time datetime=${event.time}>${exactDate(event.time)}</time></td>
  <td><${Badge} tone=${event.severity}>${event.severity}<//></td>
  <td class="wide">
    <${Prose} of=${event.message} />${event.id === null && html` <small>(not stored yet)</small>`}
  </td>
  <td><code>${event.code}</code></td>
</tr>`;

export function Events() {
  const [filter, setFilter] = useState("All");
  const result = useLoad(
    (signal) => get(url("events", "", { limit: EVENTS_MAX }), signal),
    [],
    () => INTERVAL_MS,
  );
  function list({ events, note }) {
    const shown = events.filter((it) => FILTERS[filter].includes(it.severity)).reverse();
    return html`${note && html`<${Notice} tone="info"><${Prose} of=${note} /><//>`}
      ${
        shown.length
          ? html`<${Table} label="Events" wraps headings=${["Time", "Severity", "Event", "Code"]}>
            ${shown.map((event) => html`<${Row} event=${event} />`)}
          <//>`
          : html`<${Empty} icon="events" title="No such events">
            Changes of health, leaders and members appear here.
          <//>`
      }
      ${
        events.length >= EVENTS_MAX &&
        html`<small><code>dfs events</code> also shows older ones.</small>`
      }`;
  }
  const choice = html`<${Choice} label="Severity" options=${Object.keys(FILTERS)}
    value=${filter} onChange=${setFilter} />`;
  return html`<${Card} title="Newest first" aside=${choice}>
    <${Loaded} result=${result} what="the events">${list}<//>
  <//>`;
}
