// Lists and creates S3 buckets, and edits their documents.

import { get, request, url } from "../lib/api.js";
import { filesLink } from "../lib/route.js";
import { html, useLoad, useState } from "../lib/ui.js";
import { Dialog, Field, report, show } from "../parts/dialog.js";
import { Button, Card, Empty, Loaded, Name, Table } from "../parts/widgets.js";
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

function Edit({ name, kind, stored, onClose }) {
  const [draft, setDraft] = useState(indented(stored));
  const example = examples(name)[kind];
  async function save(fields) {
    const flags = Object.fromEntries(Object.keys(BLOCKS).map((it) => [it, it in fields]));
    const text = example ? draft.trim() || null : JSON.stringify(flags);
    await request("PUT", url("buckets", `/${name}/${kind}`), { json: { text } });
    const isDelayed = kind === "lifecycle" && text;
    show({ text: isDelayed ? "The rules first run in about an hour." : "The change is in force." });
  }
  const flag = ([it, label]) =>
    html`<label class="check"><input type="checkbox" name=${it} defaultChecked=${stored?.[it]} />${label}</label>`;
  const editor = html`<label class="field">JSON
      <textarea rows="14" spellcheck=${false} value=${draft} onInput=${(it) => setDraft(it.target.value)} />
      <small>Leave it empty to remove the setting.</small>
    </label>
    ${!draft && html`<${Button} onClick=${() => setDraft(indented(example))}>Insert an example<//>`}`;
  return html`<${Dialog} title="${DOCUMENTS[kind]} of ${name}" action="Save" onSubmit=${save} onClose=${onClose}>
    ${example ? editor : Object.entries(BLOCKS).map(flag)}
  <//>`;
}

/** A key that is limited to one bucket cannot list the others. */
async function load({ prefix }, after, signal) {
  const { directory } = await get(url("buckets"), signal);
  if (prefix.replace(/\/[^/]*$/, "") === directory) return { entries: [await get(url("entries", prefix), signal)] };
  return get(url("dirs", directory, { after }), signal).catch((error) =>
    error.status === 404 ? { entries: [] } : Promise.reject(error),
  );
}

export function Buckets({ me }) {
  const [after, setAfter] = useState(null);
  const result = useLoad((signal) => load(me.key, after, signal), [after]);
  const [dialog, setDialog] = useState(null);
  const close = () => setDialog(null);
  async function edit(name, kind) {
    const { text } = await get(url("buckets", `/${name}/${kind}`));
    setDialog(html`<${Edit} key=${name + kind} name=${name} kind=${kind} stored=${JSON.parse(text)} onClose=${close} />`);
  }
  async function editVersioning(name, path) {
    const stored = await get(url("versioning", path));
    setDialog(html`<${Versioning} key=${name} name=${name} path=${path} stored=${stored} onClose=${close} />`);
  }
  const create = ({ name }) => request("PUT", `v1/buckets/${encodeURIComponent(name)}`).then(result.reload);
  const form = html`<${Dialog} title="New bucket" action="Create bucket" onSubmit=${create} onClose=${close}>
    <${Field} label="Name" name="name" required note="Only you can use it until you set a policy." />
  <//>`;
  const actions = (name, path) => [
    html`<${Button} onClick=${() => report(editVersioning(name, path))}>Versioning<//> `,
    Object.entries(DOCUMENTS).map(
      ([kind, label]) => html`<${Button} onClick=${() => report(edit(name, kind))}>${label}<//> `,
    ),
  ];
  const row = ({ name, path, owner }) => html`<tr key=${name}>
    <td class="wide"><a href=${filesLink(path)}><${Name} of=${name} /></a></td>
    <td>${owner}</td>
    <td>${me.mayConfigure && (me.admin || !owner || owner === me.user) && actions(name, path)}</td>
  </tr>`;
  const table = ({ entries, next }) =>
    entries.length
      ? html`<${Table} label="Buckets" wraps headings=${["Name", "Owner", "Settings"]}>
          ${entries.filter((it) => it.kind === "dir").map(row)}
        <//>${next && html`<${Button} onClick=${() => setAfter(next)}>Next page<//>`}`
      : html`<${Empty} icon="buckets" title="No buckets">S3 clients keep their objects in buckets.<//>`;
  const add = html`<${Button} kind="primary" icon="add" onClick=${() => setDialog(form)}>New bucket<//>`;
  return html`<${Card} title="S3 buckets" aside=${me.mayWrite && add}>
      <${Loaded} result=${result} what="the buckets">${table}<//>
    <//>${dialog}`;
}
