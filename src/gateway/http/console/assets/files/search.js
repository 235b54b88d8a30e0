// The dialog that searches a directory and everything below it.

import { get, url } from "../lib/api.js";
import { date, plural } from "../lib/format.js";
import { html, useEffect, useState } from "../lib/ui.js";
import { Dialog, Field } from "../parts/dialog.js";
import { Icon } from "../parts/icon.js";
import { Button, Failure, Name, Notice, Prose } from "../parts/widgets.js";
import { sizeOf } from "./list.js";

/** A search pauses after this many further matches. */
const STEP_ENTRIES = 100;
const SHOWN_ERRORS_MAX = 3;
export const NOTHING = { entries: [], errors: [], errorCount: 0, next: null };

/** Leaves out the empty fields. A name without wildcards matches any part of a name. */
function queryOf(fields) {
  const query = Object.fromEntries(Object.entries(fields).filter(([, value]) => value));
  if (query.name && !/[*?[\\]/.test(query.name)) query.name = `*${query.name}*`;
  return query;
}

/** Adds pages to `run.start`, and returns the result so far. */
export function useSearch(run, urlOf) {
  const [result, setResult] = useState();
  useEffect(() => {
    if (!run) return;
    const stop = new AbortController();
    let found = run.start;
    const wanted = found.entries.length + STEP_ENTRIES;
    const show = (state) => stop.signal.aborted || setResult({ found, ...state });
    (async () => {
      do {
        show({ isRunning: true });
        const query = { ...run.query, from: found.next, limit: wanted - found.entries.length };
        const page = await get(urlOf(query), stop.signal);
        found = {
          entries: [...found.entries, ...page.entries],
          errors: [...found.errors, ...page.errors].slice(0, SHOWN_ERRORS_MAX),
          errorCount: found.errorCount + page.errors.length,
          next: page.next,
        };
      } while (found.next && found.entries.length < wanted);
    })().then(show, (error) => show({ error }));
    return () => stop.abort();
  }, [run]);
  return result;
}

/** Shows why the result of `useSearch` is incomplete. */
export const Skipped = ({ found: { errors, errorCount }, error }) =>
  html`<${Failure} title="The search failed." error=${error} />
    ${
      errorCount > 0 &&
      html`<${Notice} tone="warning"
        title="${plural(errorCount, "directory", "directories")} could not be searched.">
        ${errors.map((it) => html`<br /><${Name} of=${it.path} />: <${Prose} of=${it.message} />`)}
      <//>`
    }`;

function Results({ path, found, isRunning, error, onAction, onMore }) {
  const { entries, next } = found;
  const item = (it) => html`<li key=${it.path}>
    <${Icon} name=${it.kind === "dir" ? "files" : "file"} />
    <p>
      <${Name} of=${it.path.slice(path === "/" ? 1 : path.length + 1)} />
      <small>${sizeOf(it)} · ${date(it.modified)} · ${it.owner}</small>
    </p>
    <${Button} onClick=${() => onAction("reveal", it)}>Show<//>
  </li>`;
  const state = isRunning ? "; searching…" : next || error ? " so far" : "";
  return html`<${Skipped} found=${found} error=${error} />
    <small role="status">${plural(entries.length, "match", "matches")}${state}</small>
    ${entries.length > 0 && html`<ul class="trash matches" aria-label="Matches">${entries.map(item)}</ul>`}
    ${next && !isRunning && html`<${Button} onClick=${onMore}>Find more<//>`}`;
}

export function Search({ path, onAction, onClose }) {
  const [run, setRun] = useState();
  const result = useSearch(run, (query) => url("find", path, query));
  return html`<${Dialog} title="Search this directory and below" action="Search" staysOpen
    onSubmit=${(fields) => setRun({ query: queryOf(fields), start: NOTHING })} onClose=${onClose}>
    <${Field} label="Name" name="name" note="A part of it, or a pattern such as *.jpg. Case matters." />
    <div class="conditions">
      <${Field} label="Size" name="size" placeholder="+10MiB" />
      <${Field} label="Newer than" name="newer" placeholder="24h" />
      <${Field} label="Owner" name="owner" />
    </div>
    ${
      result &&
      html`<${Results} path=${path} ...${result} onAction=${onAction}
        onMore=${() => setRun({ ...run, start: result.found })} />`
    }
  <//>`;
}
