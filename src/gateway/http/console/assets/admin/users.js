// Lists the users, the groups and the tokens.

import { get, url } from "../lib/api.js";
import { byteRate, count, date } from "../lib/format.js";
import { html, useLoad, useState } from "../lib/ui.js";
import { useDialog } from "../parts/dialog.js";
import { Badge, Button, Card, IconButton, Loaded, Table } from "../parts/widgets.js";
import * as dialogs from "./user-dialogs.js";

const PAGE_ROWS = 25;
const NAMES_MAX = 12;

const some = (names) =>
  names.slice(0, NAMES_MAX).join(", ") + (names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more` : "");

const limits = ({ requests_per_second: requests, bytes_per_second: bytes }) =>
  [requests && `${count(requests)} requests/s`, bytes && byteRate(bytes)].filter(Boolean).join(", ") || "none";

const action = (icon, label, onClick) => html`<${IconButton} icon=${icon} label=${label} onClick=${onClick} />`;

const userRow = (user, open) => html`<tr key=${user.name}>
  <td><strong>${user.name}</strong> ${
    user.revoked ? html`<${Badge}>removed<//>` : user.admin && html`<${Badge} tone="good">administrator<//>`
  }</td>
  <td data-label="Uid">${user.uid}</td>
  <td class="wide" data-label="Groups">${some([user.group, ...user.groups])}</td>
  <td data-label="Limits">${limits(user)}</td>
  <td><div class="actions">${
    !user.revoked && [
      !user.admin && action("keys", `Give ${user.name} access`, () => open(dialogs.GiveAccess, { user })),
      action("rename", `Edit ${user.name}`, () => open(dialogs.EditUser, { user })),
      action("trash", `Remove user ${user.name}`, () => open(dialogs.RemoveUser, { user })),
    ]
  }</div></td>
</tr>`;

const groupRow = (group, open) => html`<tr key=${group.name}>
  <td><strong>${group.name}</strong></td>
  <td data-label="Gid">${group.gid}</td>
  <td class="wide" data-label="Members">${some(group.members) || "none"}</td>
  <td><div class="actions">
    ${action("users", `Members of ${group.name}`, () => open(dialogs.Members, { group }))}
    ${action("trash", `Remove group ${group.name}`, () => open(dialogs.RemoveGroup, { group }))}
  </div></td>
</tr>`;

const tokenRow = (token, open) => html`<tr key=${token.id}>
  <td><code>${token.id}</code></td>
  <td class="wide" data-label="For">${token.kind === "secret" ? "nodes with the join secret" : token.kind} ${token.user}</td>
  <td data-label="Expires">${token.expires ? date(token.expires) : "Never"}</td>
  <td>${!token.expires ? "reusable" : token.used ? "used" : "unused"}</td>
  <td><div class="actions">
    ${action("trash", `Remove token ${token.id}`, () => open(dialogs.RemoveToken, { token }))}
  </div></td>
</tr>`;

function List({ title, headings, items, row }) {
  const [limit, setLimit] = useState(PAGE_ROWS);
  const table = html`<${Table} label=${title} wraps headings=${[...headings, ""]}>${items.slice(0, limit).map(row)}<//>`;
  return html`<${Card} title=${title} aside=${html`<small>${items.length ? count(items.length) : "none"}</small>`}>
    ${items.length > 0 && table}
    ${items.length > limit && html`<${Button} onClick=${() => setLimit(limit + PAGE_ROWS)}>Show more<//>`}
  <//>`;
}

async function load(signal) {
  const [users, groups, tokens] = await Promise.all(["users", "groups", "tokens"].map((it) => get(url(it), signal)));
  users.sort((a, b) => a.revoked - b.revoked);
  groups.sort((a, b) => a.name.localeCompare(b.name));
  return { users, groups, tokens };
}

export function Users({ me }) {
  const result = useLoad(load, []);
  const [dialog, openDialog] = useDialog(result.reload);
  const [filter, setFilter] = useState("");
  const open = (Dialog, props) => openDialog(Dialog, { me, ...result.data, ...props });
  const matches = (it) => (it.name ?? it.user ?? "").toLowerCase().includes(filter.toLowerCase());
  const list = (title, headings, items, row) =>
    html`<${List} title=${title} headings=${headings} items=${items.filter(matches)} row=${(it) => row(it, open)} />`;
  const lists = ({ users, groups, tokens }) => html`<div class="toolbar">
      <input class="path" type="search" placeholder="Filter" aria-label="Filter" value=${filter}
        onInput=${(it) => setFilter(it.target.value)} />
      <${Button} icon="add" onClick=${() => open(dialogs.AddGroup)}>New group<//>
      <${Button} icon="add" kind="primary" onClick=${() => open(dialogs.AddUser)}>New user<//>
    </div>
    ${list("Users", ["Name", "Uid", "Groups", "Limits"], users, userRow)}
    ${list("Groups", ["Name", "Gid", "Members"], groups, groupRow)}
    ${list("Tokens", ["Id", "For", "Expires", "State"], tokens, tokenRow)}`;
  return html`<${Loaded} result=${result} what="the users">${lists}<//>${dialog}`;
}
