// Lists, creates and removes access keys.

import { auth, get, request, url } from "../lib/api.js";
import { date } from "../lib/format.js";
import { html, useLoad, useState } from "../lib/ui.js";
import { Check, Dialog, Field, Secret, show } from "../parts/dialog.js";
import { Badge, Button, Card, IconButton, Loaded, Name, Notice, Table } from "../parts/widgets.js";

const HOUR_MS = 3_600_000;
const LIFETIMES = { "1 hour": 1, "1 day": 24, "30 days": 720, "1 year": 8760 };
/** Allows for the difference between the clocks of the browser and the node. */
const CLOCK_MARGIN_MS = 60_000;

const ACTIONS = ["read", "list", "write", "delete", "erase", "share", "retain", "bypass", "settings"];

/** Names the actions that a key has, or the fewer that it lacks. */
function summarize(actions) {
  const missing = ACTIONS.filter((it) => !actions.includes(it));
  if (missing.length === 0) return "all";
  return missing.length < actions.length ? `all but ${missing.join(" and ")}` : actions.join(", ");
}

/** The fields for the actions of a new key. `actionsOf` turns them into those of the request. */
export const ActionFields = () => html`<${Check} label="Read-only" name="read_only" />
  <${Field} label="Actions" name="actions" placeholder="default"
    note="Any of ${ACTIONS.join(", ")}, default and all. A limited key lacks bypass and settings by default." />`;

export const actionsOf = ({ actions, read_only }) => ({ actions: actions.match(/[^\s,]+/g), read_only: !!read_only });

function Create({ own, onCreated, onClose }) {
  const left = own.expires ? new Date(own.expires) - Date.now() - CLOCK_MARGIN_MS : Infinity;
  async function create({ prefix, lifetime, ...fields }) {
    const ms = Math.min(lifetime ? lifetime * HOUR_MS : Infinity, Math.max(1000, left));
    const json = { prefix, ...actionsOf(fields), ttl: ms < Infinity ? `${ms}ms` : null };
    onCreated(await request("POST", url("keys"), { json }));
  }
  const lifetimes = Object.entries(LIFETIMES).filter(([, hours]) => hours * HOUR_MS < left);
  return html`<${Dialog} title="New access key" action="Create key" onSubmit=${create} onClose=${onClose}>
    <${Field} label="Path" name="prefix" defaultValue=${own.prefix} required
      note="The key works only at and below this path." />
    <label class="field">Expires
      <select name="lifetime">
        <option value="">${own.expires ? "With the key of this session" : "Never"}</option>
        ${lifetimes.map(([label, hours]) => html`<option value=${hours}>In ${label}</option>`)}
      </select>
    </label>
    <${ActionFields} />
    <small>The new key acts as <${Name} of=${own.user} />,
      and is removed with the key of this session.</small>
  <//>`;
}

export const NewKey = ({ created, title = "Your new key", ...rest }) =>
  html`<${Secret} title=${title} ...${rest}
    fields=${{ "Access key": created.access_key, "Secret key": created.secret_key }} />`;

function Remove({ target, isOwn, onRemoved, onClose }) {
  async function remove() {
    await request("DELETE", url("keys", `/${target.access_key}`));
    if (isOwn) return auth.onRejected();
    show({ text: "The key was removed." });
    onRemoved();
  }
  return html`<${Dialog} title="Remove this key?" action="Remove key" kind="danger"
    onSubmit=${remove} onClose=${onClose}>
    <p>Programs that use <code>${target.access_key}</code> of <${Name} of=${target.user} /> lose their
      access within 5 seconds. Keys that were created with it are removed too.</p>
    ${
      isOwn &&
      html`<${Notice} tone="warning">
      This is the key of this session, so you will be signed out.
    <//>`
    }
  <//>`;
}

const Row = ({ of: key, isOwn, onRemove }) => html`<tr>
  <td><code>${key.access_key}</code> ${isOwn && html`<${Badge} tone="good">this session<//>`}</td>
  <td><${Name} of=${key.user} /></td>
  <td class="wide"><${Name} of=${key.prefix} /></td>
  <td title=${key.actions.join(", ")}>${summarize(key.actions)}${key.admin && ", admin"}</td>
  <td data-label="Created">${date(key.created)}</td>
  <td data-label="Expires">${
    key.expired
      ? html`<${Badge} tone="warning">expired<//>`
      : key.expires
        ? date(key.expires)
        : "Never"
  }</td>
  <td>${
    onRemove &&
    html`<${IconButton} icon="trash" label="Remove ${key.access_key}" onClick=${onRemove} />`
  }</td>
</tr>`;

export function Keys({ me }) {
  const mayManage = me.mayConfigure && me.key.prefix === "/";
  const result = useLoad(
    async (signal) => (mayManage ? get(url("keys"), signal) : { keys: [me.key] }),
    [],
  );
  const [isCreating, setCreating] = useState(false);
  const [created, setCreated] = useState(null);
  const [removing, setRemoving] = useState(null);
  const isOwn = (key) => key.access_key === me.key.access_key;
  const table = ({ keys }) => html`<${Table} label="Keys" wraps
    headings=${["Access key", "User", "Path", "Access", "Created", "Expires", ""]}>
    ${keys.map(
      (key) => html`<${Row} key=${key.access_key} of=${key} isOwn=${isOwn(key)}
      onRemove=${mayManage && (() => setRemoving(key))} />`,
    )}
  <//>`;
  const add =
    me.mayWrite &&
    html`<${Button} kind="primary" icon="add" onClick=${() => setCreating(true)}>New key<//>`;
  return html`<${Card} title=${me.admin && mayManage ? "Keys of all users" : "Your keys"} aside=${add}>
      <${Loaded} result=${result} what="the keys">${table}<//>
      <small>${
        mayManage
          ? "A key gives a program access through S3 and the HTTP API, and a person to this console."
          : "Only a key that may change settings and is not limited to a path can list and remove keys."
      }</small>
    <//>
    ${
      isCreating &&
      html`<${Create} own=${me.key} onClose=${() => setCreating(false)}
      onCreated=${(key) => (setCreated(key), result.reload())} />`
    }
    ${created && !isCreating && html`<${NewKey} created=${created} onClose=${() => setCreated(null)} />`}
    ${
      removing &&
      html`<${Remove} target=${removing} isOwn=${isOwn(removing)} onRemoved=${result.reload}
      onClose=${() => setRemoving(null)} />`
    }`;
}
