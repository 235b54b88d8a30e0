// The dialog that shows who may do what with an entry, and what is public below it.

import { get, snapshotOf, url } from "../lib/api.js";
import { plural } from "../lib/format.js";
import { html, useLoad, useState } from "../lib/ui.js";
import { Dialog, Field } from "../parts/dialog.js";
import { Badge, Button, Choice, Loaded, Name, Table } from "../parts/widgets.js";
import { NOTHING, Skipped, useSearch } from "./search.js";

function Verdicts({ path, query }) {
  const result = useLoad((signal) => get(url("access", path, query), signal), []);
  const row = ({ action, allowed, rule }) => html`<tr key=${action}>
    <td>${action}</td>
    <td><${Badge} tone=${allowed ? "good" : "info"}>${allowed ? "allowed" : "denied"}<//></td>
    <td class="wide"><${Name} of=${rule.text} /></td>
  </tr>`;
  const table = ({ user, assumed, actions }) => html`<small role="status">For ${user ?? "anyone"}: ${assumed}.</small>
    <${Table} label="Verdicts" headings=${["Action", "Verdict", "Rule"]} wraps>${actions.map(row)}<//>`;
  return html`<${Loaded} result=${result} what="the verdicts">${table}<//>`;
}

function Public({ path }) {
  const [run, setRun] = useState({ start: NOTHING });
  const result = useSearch(run, ({ from }) => url("public", path, { from }));
  if (!result) return null;
  const { found, isRunning, error } = result;
  const line = ({ action, conditional, rule }) =>
    html`<small>${action}${conditional && ", for some requests"}: <${Name} of=${rule.text} /></small>`;
  const item = (it) => html`<li><p><${Name} of=${it.path} />${it.actions.map(line)}</p></li>`;
  const state = isRunning ? "; searching…" : found.next || error || found.errorCount ? " so far" : "";
  return html`<${Skipped} ...${result} />
    <small role="status">${plural(found.entries.length, "public entry", "public entries")}${state}</small>
    ${found.entries.length > 0 && html`<ul class="trash matches" aria-label="Public">${found.entries.map(item)}</ul>`}
    ${found.next && !isRunning && html`<${Button} onClick=${() => setRun({ start: found })}>Find more<//>`}`;
}

export function Access({ path: directory, entry, onClose }) {
  const path = entry?.path ?? directory;
  const [view, setView] = useState("User");
  const [{ user, round }, setAsked] = useState({ round: 0 });
  const views = snapshotOf(path) ? ["User"] : ["User", "Anonymous", "Public"];
  const query = view === "User" ? { user: user || null } : { anonymous: true };
  return html`<${Dialog} title="Access" action="Check" staysOpen isWide onClose=${onClose}
    onSubmit=${(fields) => setAsked({ user: fields.user, round: round + 1 })}>
    <p><${Name} of=${path} /></p>
    <${Choice} label="Show" options=${views} value=${view} onChange=${setView} />
    ${view === "User" && html`<${Field} label="User" name="user" note="Leave it empty for this session's key." />`}
    <${view === "Public" ? Public : Verdicts} key=${view + round} path=${path} query=${query} />
  <//>`;
}
