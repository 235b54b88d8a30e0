// The dialogs that add, change and remove users, groups and tokens, and that give a user access.

import { auth, get, request, url } from "../lib/api.js";
import { exact, plural } from "../lib/format.js";
import { html, useLoad, useState } from "../lib/ui.js";
import { Check, Dialog, Field, Options, Secret, show } from "../parts/dialog.js";
import { Choice, Notice } from "../parts/widgets.js";
import { ActionFields, NewKey, actionsOf } from "../views/keys.js";

const LIFETIMES = [["24h", "In 1 day"], ["7d", "In 7 days"], ["30d", "In 30 days"]];
const KEY_LIFETIMES = [["", "Never"], ...LIFETIMES, ["365d", "In 1 year"]];
const KINDS = ["Access key", "Login token"];
/** How often a dialog looks whether `http_enrollment` has been turned on. */
const SETTING_INTERVAL_MS = 2000;
/** Parses a field for a uid or a gid. */
const idOf = (text) => (text ? Number(text) : null);

const changeUser = (name, json) => request("PATCH", url("users", `/${name}`), { json });

/** A box for each of `names`. `ticked` returns those that are ticked in the fields. */
const Boxes = ({ label, names, chosen = [] }) =>
  names.length > 0 &&
  html`<fieldset><legend>${label}</legend>
    ${names.map((it) => html`<${Check} label=${it} name="/${it}" defaultChecked=${chosen.includes(it)} />`)}
  </fieldset>`;

const ticked = (fields) => Object.keys(fields).flatMap((it) => (it[0] === "/" ? [it.slice(1)] : []));

const without = (all, some) => all.filter((it) => !some.includes(it));

const namesOf = (all) => all.map((it) => it.name);

export function AddUser({ users, groups, open, onClose }) {
  async function add({ name, uid, home, primary, ...fields }) {
    // The cluster would take it for a repeat, and the next dialog give away that user's access.
    if (namesOf(users).includes(name)) throw new Error(`the name ${name} is taken`);
    const json = { name, uid: idOf(uid), home: !!home, groups: [primary || name, ...ticked(fields)] };
    const user = await request("POST", url("users"), { json });
    show({ text: `User ${name} was added.` });
    open(GiveAccess, { user });
  }
  const primaries = [["", "Named after the user"], ...groups.map((it) => [it.name, it.name])];
  return html`<${Dialog} title="New user" action="Add user" showsHint onSubmit=${add} onClose=${onClose}>
    <div class="fields">
      <${Field} label="Name" name="name" required note="It cannot be changed or reused." />
      <${Field} label="Uid" name="uid" type="number" min="0" max=${2 ** 32 - 2} placeholder="Automatic" />
    </div>
    <${Options} label="Primary group" name="primary" options=${primaries} />
    <${Boxes} label="Other groups" names=${namesOf(groups)} />
    <${Check} label="Create a directory in /home" name="home" defaultChecked />
  <//>`;
}

async function loadEnrollment(signal) {
  const { settings } = await get(url("settings"), signal);
  return !!settings.find((it) => it.key === "http_enrollment").values[0].value;
}

export function GiveAccess({ user: { name: user }, open, onClose }) {
  const isAllowed = useLoad(loadEnrollment, [], (it) => !it && SETTING_INTERVAL_MS).data ?? true;
  const [kind, setKind] = useState(KINDS[0]);
  const isKey = kind === KINDS[0];
  const title = `${kind} for ${user}`;
  async function createKey({ prefix, ttl, ...fields }) {
    const json = { user, prefix, ttl: ttl || null, ...actionsOf(fields) };
    const created = await request("POST", url("keys"), { json });
    open(NewKey, { title, created, note: `The user signs in with it at ${location.host}.` });
  }
  async function createToken({ ttl }) {
    const { command } = await request("POST", url("tokens"), { json: { user, ttl } });
    open(Secret, { title, fields: { Command: command }, note: "The user runs this command once." });
  }
  const key = html`<p>For this console, S3 and the HTTP API.</p>
    <${Field} label="Path" name="prefix" defaultValue="/" required note="The key works only at and below this path." />
    <${Options} key="key" label="Expires" name="ttl" options=${KEY_LIFETIMES} />
    <${ActionFields} />`;
  const token = html`<p>For the command line, mounts and Python on one machine. The login outlasts the token.</p>
    <${Options} key="token" label="Expires" name="ttl" options=${LIFETIMES} />`;
  const commands = html`<${Notice} tone="info" title="The console may not give access yet.">
      To allow it, run <code>dfs config set http_enrollment yes</code> once.
      ${" "}What an administrator's key then gives out stays valid if that key is removed.
    <//>
    <p>Or run <code>dfs key create --user ${user}</code> or <code>dfs token create --user ${user}</code>.</p>`;
  const form = html`<${Choice} label="Kind" options=${KINDS} value=${kind} onChange=${setKind} />${isKey ? key : token}`;
  return html`<${Dialog} title="Give ${user} access" action=${isAllowed ? "Create" : "Close"} showsHint
    onSubmit=${isAllowed ? (isKey ? createKey : createToken) : null} onClose=${onClose}>
    ${isAllowed ? form : commands}
  <//>`;
}

export function EditUser({ user, groups, onClose }) {
  const requests = String(user.requests_per_second || "");
  const bytes = user.bytes_per_second ? exact(user.bytes_per_second, "bytes") : "";
  // Sends only the differences where it can, so that it undoes no change of another administrator.
  async function save(fields) {
    const others = ticked(fields);
    const json =
      fields.primary === user.group
        ? { add_groups: without(others, user.groups), remove_groups: without(user.groups, others) }
        : { groups: [fields.primary, ...others] };
    if (fields.requests !== requests) json.requests = Number(fields.requests);
    if (fields.bytes !== bytes) json.bytes = fields.bytes || "0";
    await changeUser(user.name, json);
    show({ text: "The change holds within 5 seconds." });
  }
  return html`<${Dialog} title="Edit ${user.name}" action="Save" showsHint onSubmit=${save} onClose=${onClose}>
    <${Options} label="Primary group" name="primary" defaultValue=${user.group}
      options=${groups.map((it) => [it.name, it.name])} />
    <${Boxes} label="Other groups" names=${namesOf(groups)} chosen=${user.groups} />
    <div class="fields">
      <${Field} label="Requests per second" name="requests" type="number" min="0" defaultValue=${requests}
        placeholder="Unlimited" />
      <${Field} label="Bytes per second" name="bytes" defaultValue=${bytes} placeholder="Unlimited" />
    </div>
    <small>Limits, such as 500 and 50MiB, apply on each node. Administrators are exempt.</small>
  <//>`;
}

export function RemoveUser({ user: { name }, me, onClose }) {
  async function remove({ confirmation }) {
    if (confirmation !== name) throw new Error("enter the name of the user to confirm");
    await request("DELETE", url("users", `/${name}`));
    if (name === me.user) auth.onRejected();
    show({ text: `User ${name} was removed.` });
  }
  return html`<${Dialog} title="Remove ${name}?" action="Remove user" kind="danger" showsHint
    onSubmit=${remove} onClose=${onClose}>
    <${Notice} tone="warning" title=${name === me.user ? "This is you, and it is permanent." : "This is permanent."}>
      All identities and keys stop working, and the name and uid can never be used again. The files stay.
    <//>
    <${Field} label="Name of the user, to confirm" name="confirmation" />
  <//>`;
}

export function AddGroup({ onClose }) {
  const add = ({ name, gid }) => request("POST", url("groups"), { json: { name, gid: idOf(gid) } });
  return html`<${Dialog} title="New group" action="Add group" onSubmit=${add} onClose=${onClose}>
    <${Field} label="Name" name="name" required />
    <${Field} label="Gid" name="gid" type="number" min="0" max=${2 ** 30 - 1} placeholder="Automatic"
      note="The group gets all files that have this id." />
  <//>`;
}

export function Members({ group: { name, members }, users, onClose }) {
  const active = users.filter((it) => !it.revoked);
  const primary = namesOf(active.filter((it) => it.group === name));
  // After a failure, this has the changes that were made before it.
  const [saved] = useState(new Set(members));
  const names = without(namesOf(active), primary);
  async function save(fields) {
    const wanted = new Set(ticked(fields));
    for (const user of names.filter((it) => wanted.has(it) !== saved.has(it))) {
      await changeUser(user, { [wanted.has(user) ? "add_groups" : "remove_groups"]: [name] });
      if (!saved.delete(user)) saved.add(user);
    }
    show({ text: "The change holds within 5 seconds." });
  }
  return html`<${Dialog} title="Members of ${name}" action="Save" onSubmit=${save} onClose=${onClose}>
    <${Boxes} label="Users" names=${names} chosen=${members} />
    ${primary.length > 0 && html`<small>It is the primary group of ${primary.join(", ")}.</small>`}
  <//>`;
}

export const RemoveGroup = ({ group: { name, gid, members }, onClose }) =>
  html`<${Dialog} title="Remove ${name}?" action="Remove group" kind="danger"
    onSubmit=${() => request("DELETE", url("groups", `/${name}`))} onClose=${onClose}>
    <p>It has ${plural(members.length, "member")}. Its files keep the id ${gid}, and a new group of this name gets another.</p>
  <//>`;

export const RemoveToken = ({ token: { id }, onClose }) =>
  html`<${Dialog} title="Remove this token?" action="Remove token" kind="danger"
    onSubmit=${() => request("DELETE", url("tokens", `/${id}`))} onClose=${onClose}>
    <p><code>${id}</code> can then no longer be used. A node or user that has used it stays.</p>
  <//>`;
