// The quotas that the key may see, the fullest first, and the form for that of a directory.

import { get, request, url } from "../lib/api.js";
import { bytes, count, exact, visible } from "../lib/format.js";
import { filesLink } from "../lib/route.js";
import { html, useLoad, useState } from "../lib/ui.js";
import { Dialog, Field, show, useDialog } from "../parts/dialog.js";
import { Button, Card, Empty, Loaded, Meter, Name, Table } from "../parts/widgets.js";

const HEADINGS = ["Directory or user", "Size", "Entries", "Versions", "Uploads", "History", ""];
const PAGE_ROWS = 50;
/** A listing asks every shard. */
const INTERVAL_MS = 30_000;

const share = (used, limit) => (limit === null ? 0 : limit ? used / limit : 1);
const fullness = (it) => Math.max(share(it.bytes, it.max_bytes), share(it.entries, it.max_entries));

async function load(top, signal) {
  const ask = (recursive) => get(url("quotas", top, { recursive }), signal);
  const all = (await Promise.all([false, true].map(ask))).flatMap((it) => it.quotas);
  const distinct = new Map(all.map((it) => [it.path ?? it.user, it]));
  return [...distinct.values()].sort((a, b) => fullness(b) - fullness(a));
}

function usage(label, format, used, limit) {
  if (limit === null) return format(used);
  const fraction = share(used, limit);
  const tone = fraction >= 1 ? "critical" : fraction >= 0.9 ? "warning" : "";
  return html`${format(used)} of ${format(limit)}
    <${Meter} label=${label} fraction=${fraction} tone=${tone} />`;
}

/** `quota` has `path`, `max_bytes` and `max_entries`. Only the limits that were edited are sent. */
export function EditQuota({ quota, onClose }) {
  const text = (limit, unit) => (limit === null ? "" : exact(limit, unit));
  const stored = { bytes: text(quota.max_bytes, "bytes"), entries: text(quota.max_entries) };
  async function save(fields) {
    const changed = Object.entries(fields).filter(([name, value]) => value !== stored[name]);
    if (!changed.length) return;
    const json = Object.fromEntries(changed.map(([name, value]) => [name, value.trim() || "none"]));
    await request("PATCH", url("quotas", quota.path), { json });
    show({ text: "The change is in force." });
  }
  return html`<${Dialog} title="Quota of ${visible(quota.path)}" action="Save" showsHint onSubmit=${save} onClose=${onClose}>
    <${Field} label="Size" name="bytes" defaultValue=${stored.bytes} placeholder="No limit"
      note="Such as 100GiB. It includes old versions and unfinished uploads." />
    <${Field} label="Entries" name="entries" defaultValue=${stored.entries} placeholder="No limit"
      note="Files and directories. A limit below the usage removes nothing." />
  <//>`;
}

const row = (it, onEdit) => html`<tr>
  <td class="wide">${
    it.path
      ? html`<a href=${filesLink(it.path)}><${Name} of=${it.path} /></a>`
      : html`User <${Name} of=${it.user} />`
  }</td>
  <td>${usage("Size", bytes, it.bytes, it.max_bytes)}</td>
  <td>${usage("Entries", count, it.entries, it.max_entries)}</td>
  <td>${bytes(it.version_bytes)}</td>
  <td>${bytes(it.upload_bytes)}</td>
  <td>${bytes(it.history_bytes)}</td>
  <td>${onEdit && it.path && html`<${Button} onClick=${() => onEdit(it)}>Edit<//>`}</td>
</tr>`;

export function Quotas({ me }) {
  const [limit, setLimit] = useState(PAGE_ROWS);
  const result = useLoad(
    (signal) => load(me.key.prefix, signal),
    [],
    () => INTERVAL_MS,
  );
  const [dialog, open] = useDialog(result.reload);
  const onEdit = me.admin && me.mayConfigure && ((quota) => open(EditQuota, { quota }));
  const more = html`<${Button} onClick=${() => setLimit(limit + PAGE_ROWS)}>Show more<//>`;
  const list = (quotas) =>
    quotas.length
      ? html`<${Table} label="Quotas" headings=${HEADINGS}>
          ${quotas.slice(0, limit).map((it) => row(it, onEdit))}
        <//>${quotas.length > limit && more}`
      : html`<${Empty} icon="quotas" title="No quotas">
          An administrator sets them under Buckets, or with <code>dfs quota set</code>.
        <//>`;
  return html`<${Card} title="Usage and limits">
    <${Loaded} result=${result} what="the quotas">${list}<//>
  <//>${dialog}`;
}
