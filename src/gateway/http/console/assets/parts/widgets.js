// Small components that several views use. A `tone` is `good`, `warning`, `critical` or `info`.

import { sentence, visible } from "../lib/format.js";
import { html } from "../lib/ui.js";
import { Icon } from "./icon.js";

export const Button = ({ icon, kind = "", children, ...rest }) =>
  html`<button type="button" class=${kind} ...${rest}>
    ${icon && html`<${Icon} name=${icon} />`}${children}
  </button>`;

export const IconButton = ({ label, ...rest }) =>
  html`<${Button} kind="plain" title=${label} aria-label=${label} ...${rest} />`;

export const Badge = ({ tone = "info", children }) =>
  html`<span class="badge ${tone}">${children}</span>`;

/** A name or path that a user has chosen. */
export const Name = ({ of }) => html`<bdi>${visible(of)}</bdi>`;

/** A message of the cluster, in which backticks mark commands. */
export const Prose = ({ of }) =>
  sentence(visible(of))
    .split("`")
    .map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));

export const Card = ({ title, aside, children }) =>
  html`<section class="card" aria-label=${title}>
    <header><h2>${title}</h2>${aside}</header>
    ${children}
  </section>`;

export const Figure = ({ label, value, note }) =>
  html`<div class="card figure">
    <span>${label}</span><strong>${value}</strong><small>${note}</small>
  </div>`;

/** `facts` maps each label to its value. */
export const Facts = ({ facts }) =>
  html`<dl class="facts">
    ${Object.entries(facts).map(([label, value]) => html`<div><dt>${label}</dt><dd>${value}</dd></div>`)}
  </dl>`;

export function Meter({ label, fraction, tone = "" }) {
  const percent = Math.min(100, 100 * fraction);
  return html`<div class="meter ${tone}" role="progressbar" aria-label=${label}
    aria-valuenow=${Math.round(percent)}><i style=${{ width: `${percent}%` }} /></div>`;
}

export const Choice = ({ label, options, value, onChange }) =>
  html`<div class="choice" role="group" aria-label=${label}>
    ${options.map(
      (it) => html`<${Button} aria-pressed=${it === value} onClick=${() => onChange(it)}>${it}<//>`,
    )}
  </div>`;

/** A heading that starts with `#` is that of a column of numbers. */
/** With `wraps`, the cells of a row wrap on a narrow screen; otherwise the table scrolls. */
export const Table = ({ label, headings, wraps, children }) =>
  html`<div class=${wraps ? "table wraps" : "table"} role="group" aria-label=${label} tabindex="0"><table>
    <thead><tr>
      ${headings.map((it) => html`<th class=${it[0] === "#" ? "number" : ""}>${it.replace("#", "")}</th>`)}
    </tr></thead>
    <tbody>${children}</tbody>
  </table></div>`;

export const Empty = ({ icon, title, children }) =>
  html`<div class="empty"><${Icon} name=${icon} /><strong>${title}</strong><p>${children}</p></div>`;

export const Loading = () => html`<div class="loading" role="status" aria-label="Loading" />`;

export const Notice = ({ tone, title, children }) =>
  html`<div class="notice ${tone}" role=${tone === "info" ? "note" : "alert"}>
    <${Icon} name=${tone} /><p>${title && html`<strong>${title}</strong> `}${children}</p>
  </div>`;

export const Failure = ({ title, error, showsHint }) =>
  error &&
  html`<${Notice} tone="critical" title=${title}>
    <${Prose} of=${error.message} />.
    ${showsHint && error.hint && html` <${Prose} of=${error.hint} />.`}
    ${error.mayHaveHappened && " The change may have been applied all the same."}
  <//>`;

/** Shows a result of `useLoad`. `children` is a function of its data. */
export function Loaded({ result: { data, error }, what, children }) {
  const title = data ? `This may be out of date.` : `Cannot load ${what}.`;
  return html`<${Failure} title=${title} error=${error} />
    ${data ? children(data) : !error && html`<${Loading} />`}`;
}
