// What the views of the cluster share: the status itself, its checks and its lost files.

import { parentOf } from "../lib/api.js";
import { cluster } from "../lib/cluster.js";
import { filesLink } from "../lib/route.js";
import { html, useStore } from "../lib/ui.js";
import { Icon } from "./icon.js";
import { Card, Empty, Loading, Name, Prose, Table } from "./widgets.js";

export const HEALTH = {
  green: { tone: "good", label: "Healthy" },
  yellow: { tone: "warning", label: "Degraded" },
  red: { tone: "critical", label: "Critical" },
};

const VERSION_STATES = { current: "current", old: "old version", removed: "in the trash" };

/** Makes a view of the status. Old figures are greyed out; the shell says why. */
export const withStatus = (View) => (props) => {
  const state = useStore(cluster);
  if (state.status) {
    return html`<div class="stack ${state.isStale ? "stale" : ""}"><${View} ...${props} ...${state} /></div>`;
  }
  if (!state.error) return html`<${Loading} />`;
  return html`<${Empty} icon="warning" title="No status yet">The console keeps trying.<//>`;
};

/** Puts the causes first, and replaces their consequences with one entry. */
function summarize(checks) {
  const withRole = (role) => checks.filter((it) => it.role === role);
  const causes = withRole("cause");
  const consequences = withRole("consequence");
  if (!causes.length) return checks;
  const names = [...new Set(consequences.map((it) => it.code.replaceAll("_", " ")))];
  const message = `as a result: ${names.join("; ")}`;
  const worst = consequences.find((it) => it.code === "no_quorum") ?? consequences[0];
  return [...causes, ...(worst ? [{ ...worst, message }] : []), ...withRole("independent")];
}

export const Checks = ({ checks }) =>
  checks.length > 0 &&
  html`<ul class="checks">
    ${summarize(checks).map(
      (check) => html`<li class=${check.severity}>
        <${Icon} name=${check.severity} />
        <p><${Prose} of=${check.message} /><small><${Prose} of=${check.hint} /></small></p>
        <code title="Its section in the guide to health checks">${check.code}</code>
      </li>`,
    )}
  </ul>`;

export function LostFiles({ files }) {
  if (!files.length) return null;
  const aside = html`<small><code>dfs fsck</code> lists them all</small>`;
  return html`<${Card} title="Files with lost data" aside=${aside}>
    <${Table} label="Lost files" headings=${["Path", "#Version", "State"]}>
      ${files.map(
        ({ path, version, state }) => html`<tr>
          <td class="wide">
            <a href=${path[0] === "/" ? filesLink(parentOf(path)) : null}><${Name} of=${path} /></a>
          </td>
          <td class="number">${version}</td>
          <td>${VERSION_STATES[state] ?? state}</td>
        </tr>`,
      )}
    <//>
  <//>`;
}
