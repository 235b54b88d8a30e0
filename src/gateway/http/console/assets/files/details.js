// The panel beside the list: one entry with its preview, attributes and versions.

import { download, get, request, snapshotOf, url } from "../lib/api.js";
import { bytes, count, date } from "../lib/format.js";
import { policyLink } from "../lib/route.js";
import { html, useEffect, useLoad, useRef, useState } from "../lib/ui.js";
import { Dialog, Field, report } from "../parts/dialog.js";
import { Badge, Button, Facts, IconButton, Loaded, Name } from "../parts/widgets.js";
import { sizeOf } from "./list.js";
import { Preview } from "./preview.js";

const Marker = ({ version, committed, author }) => html`<li>
  <p>Version ${version}<small>${date(committed)} · ${author}</small></p><${Badge}>delete marker<//>
</li>`;

function Versions({ file, mayWrite, shown, onShow }) {
  const { path, etag } = file;
  const result = useLoad((signal) => get(url("versions", path), signal), [etag]);
  function restore(version) {
    onShow(null);
    report(
      request("POST", url("restore", path, { version })),
      `Version ${version} was restored as a new version.`,
    );
  }
  const item = ({ version, state, committed, size, author, etag, retention, legal_hold }) => html`<li key=${version}>
    <button type="button" class="version" title="Preview" aria-pressed=${etag === shown.etag}
      onClick=${() => onShow(state === "current" ? null : { ...file, version, size, etag })}>
      Version ${version}<small>${date(committed)} · ${bytes(size)} · ${author}</small>
      ${retention && html`<small>Retained until ${date(retention.until)} (${retention.mode})</small>`}
      ${legal_hold && html`<${Badge} tone="warning">legal hold<//>`}
    </button>
    ${
      state === "current"
        ? html`<${Badge}>current<//>`
        : mayWrite &&
          html`<${Button} aria-label="Restore version ${version}"
            onClick=${() => restore(version)}>Restore<//>`
    }
    <${IconButton} icon="download" label="Download version ${version}"
      onClick=${() => report(download(path, version))} />
  </li>`;
  const row = (it) => (it.kind === "delete_marker" ? html`<${Marker} key=${it.version} ...${it} />` : item(it));
  return html`<h3>Versions</h3>
    <${Loaded} result=${result} what="the versions">
      ${({ versions }) => html`<ul class="versions">${versions.map(row)}</ul>`}
    <//>`;
}

function Share({ path, version, onClose }) {
  const [link, setLink] = useState(null);
  const create = ({ ttl }) => request("POST", url("links", path, { version, ttl })).then(setLink);
  return html`<${Dialog} title="Share this file" action="Create link" staysOpen onSubmit=${create} onClose=${onClose}>
    <label class="field">Expires<select name="ttl">
      <option value="1h">In 1 hour</option><option value="24h">In 1 day</option><option value="7d">In 7 days</option>
    </select></label>
    ${
      link &&
      html`<${Field} label="Link" readonly value=${new URL(`.${link.url}`, location).href}
      onFocus=${(event) => event.target.select()} note="Works until ${date(link.expires)}." />`
    }
    <small>Anyone with the link can download this version. Removing the key of this session ends it.</small>
  <//>`;
}

export function Details({ entry, mayWrite, mayRestore, onAction, onClose }) {
  const ref = useRef();
  const [old, setOld] = useState(null);
  const [isSharing, setSharing] = useState(false);
  useEffect(() => ref.current.focus(), []);
  const [isFile, shown] = [entry.kind === "file", old ?? entry];
  const hasVersions = isFile && !snapshotOf(entry.path);
  const hasPolicy = entry.kind === "dir" && !snapshotOf(entry.path);
  const facts = {
    Size: sizeOf(entry),
    ...(entry.kind === "dir" && { "Entries below": count(entry.entries) }),
    Modified: date(entry.modified),
    Owner: `${entry.owner}:${entry.group}`,
    Mode: entry.mode,
  };
  const action = (name, icon, label) =>
    html`<${Button} icon=${icon} onClick=${() => onAction(name, entry)}>${label}<//>`;
  return html`<aside class="card details" aria-label="Details" tabindex="-1" ref=${ref}
    onKeyDown=${(event) => event.key === "Escape" && !isSharing && onClose()}>
    <header>
      <h2><${Name} of=${entry.name} /></h2>
      <${IconButton} icon="close" label="Close the details" onClick=${onClose} />
    </header>
    <div class="actions">
      ${
        isFile &&
        html`<${Button} kind="primary" icon="download"
        onClick=${() => report(download(entry.path))}>Download<//>`
      }
      ${isFile && html`<${Button} onClick=${() => setSharing(true)}>Share<//>`}
      ${hasPolicy && html`<${Button} icon="policies" onClick=${() => (location.hash = policyLink(entry.path))}>Policy<//>`}
      ${action("access", "users", "Access")}
      ${mayWrite && [action("rename", "rename", "Rename"), action("remove", "trash", "Delete")]}
      ${isFile && mayRestore && action("restore", "repair", "Restore")}
    </div>
    ${old && html`<${Badge} tone="warning">Preview of version ${old.version}<//>`}
    ${isFile && html`<${Preview} key=${shown.etag} file=${shown} />`}
    <${Facts} facts=${facts} />
    ${hasVersions && html`<${Versions} file=${entry} mayWrite=${mayWrite} shown=${shown} onShow=${setOld} />`}
    ${isSharing && html`<${Share} path=${entry.path} version=${old?.version} onClose=${() => setSharing(false)} />`}
  </aside>`;
}
