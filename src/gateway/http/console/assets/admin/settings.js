// Shows and changes the settings of the cluster.

import { get, request, url } from "../lib/api.js";
import { cluster } from "../lib/cluster.js";
import { exact, nodeName, plural } from "../lib/format.js";
import { html, useLoad } from "../lib/ui.js";
import { Dialog, Field, Options, show, useDialog } from "../parts/dialog.js";
import { Badge, Card, IconButton, Loaded, Prose, Table } from "../parts/widgets.js";

const NOTES = {
  offline_after: "how long a node may be away before its data is copied elsewhere",
  max_failures: "the node failures to tolerate; 2 needs five nodes, 3 needs seven",
  split_entries: "a shard with this many entries is split; 0: never",
  split_rate: "a shard with this many requests a second is split; 0: never",
  merge_entries: "an idle shard with up to this many entries is merged",
  user_shards: "the most shards that one user's moves may create",
  flush_size: "the metadata changes that a node keeps in memory before a flush",
  flush_after: "when a smaller amount of changes is flushed",
  scan_pause: "how long background scans pause, in percent of their working time",
  inline_size: "files up to this size are stored in the metadata",
  chunk_size: "the size of new chunks",
  grace: "how long removed files can be undeleted",
  keep_versions: "the old versions that are kept whatever their age",
  keep_for: "how long further old versions are kept",
  upload_ttl: "how long an interrupted upload is kept",
  encrypted_disks: "declares to S3 clients that all disks are encrypted",
  s3_public_writes: "a bucket may allow writes without a signature",
  s3_signature_v2: "S3 accepts signature version 2",
  conversion_rate: "how much of the cold files one node converts in a second",
  session_max: "the longest life of temporary credentials",
  lifecycle_day: "the length of a day in lifecycle rules; only for tests",
  delegations: "mounts may cache under delegations",
  http_enrollment: "the console may give ordinary users access; only `dfs config set` changes this",
};
const YES_NO = [["", "Not set"], ["yes", "yes"], ["no", "no"]];

function Edit({ setting: { key, unit, values: [now] }, onClose }) {
  function send(fields, dry_run) {
    const value = fields.value.trim();
    const target = url("settings", `/${key}`, { dry_run });
    return value ? request("PUT", target, { json: { value } }) : request("DELETE", target);
  }
  const apply = (fields) => send(fields).then(() => show({ text: "All nodes follow within seconds." }));
  const text = exact(now.value, unit);
  const input = {
    label: "Value",
    name: "value",
    note: "Without a value, each node uses its own, or the default.",
    ...(now.origin === "cluster" ? { defaultValue: text } : { placeholder: text }),
  };
  return html`<${Dialog} title="Change ${key}" action="Apply" showsHint
    onDryRun=${(fields) => send(fields, true)} onSubmit=${apply} onClose=${onClose}>
    ${NOTES[key] && html`<p><${Prose} of=${NOTES[key]} />.</p>`}
    ${unit === "boolean" ? html`<${Options} options=${YES_NO} ...${input} />` : html`<${Field} ...${input} />`}
  <//>`;
}

function source({ origin, nodes }) {
  if (origin === "cluster") return html`<${Badge} tone="good">cluster<//>`;
  if (origin === "default") return origin;
  const [node] = nodes;
  if (nodes.length > 1) return plural(nodes.length, "node");
  return nodeName(cluster.state.status?.nodes.find((it) => it.node === node) ?? { node });
}

export function Settings() {
  const result = useLoad((signal) => get(url("settings"), signal), []);
  const [dialog, open] = useDialog(result.reload);
  function row(setting) {
    const { key, unit, values, overridden } = setting;
    return html`<tr key=${key}>
      <td class="wide">${key}<small><${Prose} of=${NOTES[key] ?? ""} /></small></td>
      <td>${values.map((it) => html`<p><strong>${exact(it.value, unit)}</strong></p>`)}</td>
      <td>
        ${values.map((it) => html`<p>${source(it)}</p>`)}
        ${overridden.map((it) => html`<p><small>overrides ${exact(it.value, unit)} of ${source(it)}</small></p>`)}
      </td>
      <td><div class="actions">${
        key !== "http_enrollment" &&
        html`<${IconButton} icon="rename" label="Change ${key}" onClick=${() => open(Edit, { setting })} />`
      }</div></td>
    </tr>`;
  }
  const table = ({ settings }) =>
    html`<${Table} label="Settings" wraps headings=${["Setting", "Value", "From", ""]}>${settings.map(row)}<//>`;
  return html`<${Card} title="Settings of the cluster" aside=${html`<small>A change needs no restart.</small>`}>
      <${Loaded} result=${result} what="the settings">${table}<//>
    <//>${dialog}`;
}
