// Lists and creates S3 buckets, and edits their documents and quotas.

import { get, request, url } from "../lib/api.js";
import { bytes, count } from "../lib/format.js";
import { filesLink } from "../lib/route.js";
import { html, useLoad, useState } from "../lib/ui.js";
import { Dialog, Field, report, show, useDialog } from "../parts/dialog.js";
import { Badge, Button, Card, Empty, Loaded, Name, Table } from "../parts/widgets.js";
import { Lifecycle } from "./lifecycle.js";
import { EditQuota } from "./quotas.js";
import { Versioning } from "./versioning.js";

const DOCUMENTS = {
  lifecycle: "Lifecycle",
  policy: "Policy",
  "public-access-block": "Public access",
  cors: "CORS",
  tags: "Tags",
};
const BLOCKS = {
  BlockPublicAcls: "Reject new public ACLs",
  IgnorePublicAcls: "Ignore existing public ACLs",
  BlockPublicPolicy: "Reject a new public policy",
  RestrictPublicBuckets: "Ignore public statements of the policy",
};
/** The badge for each value of a bucket's `public`. */
const STATES = { true: ["warning", "Public"], false: ["good", "Not public"], null: ["info", "Unknown"] };

const examples = (name) => ({
  lifecycle: { Rules: [{ ID: "tmp", Status: "Enabled", Filter: { Prefix: "tmp/" }, Expiration: { Days: 30 } }] },
  policy: {
    Version: "2012-10-17",
    Statement: [
      { Effect: "Allow", Principal: "*", Action: "s3:GetObject", Resource: `arn:aws:s3:::${name}/public/*` },
    ],
  },
  cors: { CORSRules: [{ AllowedOrigins: ["https://example.com"], AllowedMethods: ["GET"] }] },
  tags: { TagSet: [{ Key: "team", Value: "web" }] },
});

const indented = (json) => (json ? JSON.stringify(json, null, 2) : "");

async function save(name, kind, text) {
  await request("PUT", url("buckets", `/${name}/${kind}`), { json: { text } });
  const isDelayed = kind === "lifecycle" && text;
  show({ text: isDelayed ? "The rules first run in about an hour." : "The change is in force." });
}

function NewBucket({ onClose }) {
  const create = ({ name }) => request("PUT", `v1/buckets/${encodeURIComponent(name)}`);
  return html`<${Dialog} title="New bucket" action="Create bucket" onSubmit=${create} onClose=${onClose}>
    <${Field} label="Name" name="name" required note="Only you can use it until you set a policy." />
  <//>`;
}

function Edit({ name, kind, stored, onSave, onClose }) {
  const [draft, setDraft] = useState(indented(stored));
  const example = examples(name)[kind];
  function submit(fields) {
    const flags = Object.fromEntries(Object.keys(BLOCKS).map((it) => [it, it in fields]));
    return onSave(example ? draft.trim() || null : JSON.stringify(flags));
  }
  const flag = ([it, label]) =>
    html`<label class="check"><input type="checkbox" name=${it} defaultChecked=${stored?.[it]} />${label}</label>`;
  const editor = html`<label class="field">JSON
      <textarea rows="14" spellcheck=${false} value=${draft} onInput=${(it) => setDraft(it.target.value)} />
      <small>Leave it empty to remove the setting.</small>
    </label>
    ${!draft && html`<${Button} onClick=${() => setDraft(indented(example))}>Insert an example<//>`}`;
  return html`<${Dialog} title="${DOCUMENTS[kind]} of ${name}" action="Save" onSubmit=${submit} onClose=${onClose}>
    ${example ? editor : Object.entries(BLOCKS).map(flag)}
  <//>`;
}

function Row({ bucket, children }) {
  const { name, path, owner, objects, max_bytes, max_entries } = bucket;
  const [tone, state] = STATES[bucket.public];
  return html`<tr class="bucket">
    <td><a href=${filesLink(path)}><${Name} of=${name} /></a><small>${owner}</small></td>
    <td><${Badge} tone=${tone}>${state}<//></td>
    <td data-label="Objects">${count(objects)}${max_entries !== null && html`<small> quota ${count(max_entries)}</small>`}</td>
    <td>${bytes(bucket.bytes)}${max_bytes !== null && html`<small> quota ${bytes(max_bytes)}</small>`}</td>
    <td class="wide"><div class="settings">${children}</div></td>
  </tr>`;
}

export function Buckets({ me }) {
  const [after, setAfter] = useState(null);
  const result = useLoad((signal) => get(url("buckets", "", { after }), signal), [after]);
  const [dialog, open] = useDialog(result.reload);
  async function edit(name, kind) {
    const stored = JSON.parse((await get(url("buckets", `/${name}/${kind}`))).text);
    const onSave = (text) => save(name, kind, text);
    const onJson = (stored) => open(Edit, { name, kind, stored, onSave });
    if (kind === "lifecycle") open(Lifecycle, { name, stored, onSave, onJson });
    else onJson(stored);
  }
  const editVersioning = async ({ name, path }) =>
    open(Versioning, { name, path, stored: await get(url("versioning", path)) });
  const actions = (bucket) => [
    me.admin && html`<${Button} onClick=${() => open(EditQuota, { quota: bucket })}>Quota<//>`,
    html`<${Button} onClick=${() => report(editVersioning(bucket))}>Versioning<//>`,
    Object.entries(DOCUMENTS).map(
      ([kind, label]) => html`<${Button} onClick=${() => report(edit(bucket.name, kind))}>${label}<//>`,
    ),
  ];
  const row = (it) => html`<${Row} key=${it.name} bucket=${it}>
    ${me.mayConfigure && (me.admin || it.owner === me.user) && actions(it)}
  <//>`;
  const table = ({ buckets, next }) =>
    buckets.length
      ? html`<${Table} label="Buckets" wraps headings=${["Name", "Access", "Objects", "Size", "Settings"]}>
          ${buckets.map(row)}
        <//>
        <footer>
          <small>Single objects may be public in any bucket. Access, under Files, lists them.</small>
          ${next && html`<${Button} onClick=${() => setAfter(next)}>Next page<//>`}
        </footer>`
      : html`<${Empty} icon="buckets" title="No buckets">S3 clients keep their objects in buckets.<//>`;
  const add = html`<${Button} kind="primary" icon="add" onClick=${() => open(NewBucket)}>New bucket<//>`;
  return html`<${Card} title="S3 buckets" aside=${me.mayWrite && add}>
      <${Loaded} result=${result} what="the buckets">${table}<//>
    <//>${dialog}`;
}
