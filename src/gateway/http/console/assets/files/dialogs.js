// The dialogs that change a directory. None in this file replaces an entry.

import { get, join, request, url } from "../lib/api.js";
import { duration, plural, visible } from "../lib/format.js";
import { html, useLoad, useState } from "../lib/ui.js";
import { Dialog, Field, show } from "../parts/dialog.js";
import { Icon } from "../parts/icon.js";
import { Button, Empty, Failure, Loaded, Name } from "../parts/widgets.js";
import { Access } from "./access.js";
import { sizeOf } from "./list.js";
import { Search } from "./search.js";
import { NewSnapshot, RemoveSnapshot, Restore, Snapshots } from "./snapshots.js";

/** The entries that the question before a deletion names. */
const NAMED_MAX = 100;

function child(directory, name) {
  if (name.includes("/") || name === "." || name === "..") {
    throw new Error("a name cannot contain `/`, or be `.` or `..`");
  }
  return join(directory, name);
}

function NewDirectory({ path, onClose }) {
  const create = ({ name }) => request("PUT", url("dirs", child(path, name)));
  return html`<${Dialog} title="New directory" action="Create" onSubmit=${create} onClose=${onClose}>
    <${Field} label="Name" name="name" required />
  <//>`;
}

function Rename({ path, entry, onClose }) {
  function rename({ name }) {
    const to = name.startsWith("/") ? name : child(path, name);
    return to !== entry.path && request("POST", url("rename"), { json: { from: entry.path, to } });
  }
  return html`<${Dialog} title="Rename" action="Rename" onSubmit=${rename} onClose=${onClose}>
    <${Field} label="New name" name="name" defaultValue=${entry.name} required
      note="To move it, enter the whole new path, starting with /." />
  <//>`;
}

/** Removes a directory with all that is in it, or the version of a file that the list has shown. */
function removeEntry({ path, kind, etag }) {
  const target = kind === "dir" ? url("dirs", path, { recursive: true }) : url("files", path);
  return request("DELETE", target, { headers: etag ? { "If-Match": `"${etag}"` } : {} });
}

/** Says where an entry of this directory goes when it is deleted. */
function useConsequence(path) {
  const { data, error } = useLoad((signal) => get(url("versioning", path), signal), []);
  if (!data && !error) return null;
  return data && data.versioning !== "off"
    ? "This directory is versioned, so all versions stay behind a delete marker."
    : "It goes to the trash, unless the policy of this directory has turned the trash off: then it is erased for good.";
}

function RemoveChecked({ path, entries, onClose }) {
  const consequence = useConsequence(path);
  const [left, setLeft] = useState(entries);
  async function remove() {
    const failed = [];
    let failure;
    for (const entry of left) {
      // Without a node or a quorum, each further request would only wait.
      if (failure?.isTransient) failed.push(entry);
      else await removeEntry(entry).catch((error) => (failed.push(entry), (failure = error)));
    }
    if (!failure) return show({ text: `Deleted ${plural(entries.length, "entry", "entries")}.` });
    setLeft(failed);
    failure.message = `${plural(failed.length, "entry was", "entries were")} not deleted: ${failure.message}`;
    throw failure;
  }
  const item = ({ name, kind }) => html`<li key=${name}>
    <${Icon} name=${kind === "dir" ? "files" : "file"} />
    <p><${Name} of=${name} />${kind === "dir" && " and everything in it"}</p>
  </li>`;
  return html`<${Dialog} title="Delete ${plural(left.length, "entry", "entries")}?" action="Delete" kind="danger"
    onSubmit=${remove} onClose=${onClose}>
    <ul class="trash matches">${left.slice(0, NAMED_MAX).map(item)}</ul>
    <p>${left.length > NAMED_MAX && `And ${plural(left.length - NAMED_MAX, "other")}. `}Each is deleted. ${consequence}</p>
  <//>`;
}

function Remove({ path, entry, onClose }) {
  const consequence = useConsequence(path);
  const isDirectory = entry.kind === "dir";
  async function remove() {
    const { trash_ms: kept, delete_marker: isMarked } = await removeEntry(entry);
    const name = visible(entry.name);
    if (isMarked && isDirectory) show({ text: `Deleted the files in ${name}. It stays, with their versions.` });
    else if (isMarked) show({ text: `Deleted ${name}. Its versions are kept; undelete it under Trash.` });
    else if (kept) show({ text: `Deleted ${name}. It stays in the trash for up to ${duration(kept)}.` });
    else show({ text: `Deleted ${name} for good.` });
  }
  const below = entry.entries
    ? `${plural(entry.entries, "entry", "entries")}, ${sizeOf(entry)}`
    : null;
  return html`<${Dialog} title="Delete this ${isDirectory ? "directory" : "file"}?"
    action="Delete" kind="danger"
    onSubmit=${remove} onClose=${onClose}>
    <p><strong><${Name} of=${entry.name} /></strong>
      ${isDirectory && " and everything in it"}${below && ` (${below})`}
      ${" "}will be deleted. ${consequence}</p>
  <//>`;
}

function Trash({ path, mayWrite, changes, onClose }) {
  const result = useLoad((signal) => get(url("trash", path), signal), [changes]);
  const [error, setError] = useState(null);
  const undelete = (name) =>
    request("POST", url("undelete", join(path, name))).then(
      () => (setError(null), result.reload()),
      setError,
    );
  function list({ deleted, more }) {
    // Of several entries with one name, only the newest can be undeleted.
    const newest = [...new Map(deleted.map((it) => [it.name, it])).values()].reverse();
    if (!newest.length)
      return html`<${Empty} icon="trash" title="The trash of this directory is empty" />`;
    return html`<ul class="trash">
        ${newest.map(
          ({ name, kind, left_ms }) => html`<li key=${name}>
          <${Icon} name=${kind === "dir" ? "files" : "file"} />
          <p><${Name} of=${name} />
            <small>${kind === "delete_marker" ? "Delete marker; versions are kept" : `${duration(left_ms)} left`}</small>
          </p>
          ${
            mayWrite &&
            html`<${Button} aria-label="Undelete ${visible(name)}"
            onClick=${() => undelete(name)}>Undelete<//>`
          }
        </li>`,
        )}
      </ul>
      ${more && html`<small>Older entries are not listed.</small>`}`;
  }
  return html`<${Dialog} title="Trash" action="Close" kind="" onClose=${onClose}>
    <${Loaded} result=${result} what="the trash">${list}<//>
    <${Failure} title="Cannot undelete." error=${error} />
  <//>`;
}

export const DIALOGS = {
  mkdir: NewDirectory,
  rename: Rename,
  remove: Remove,
  removeChecked: RemoveChecked,
  trash: Trash,
  search: Search,
  access: Access,
  snapshots: Snapshots,
  newSnapshot: NewSnapshot,
  removeSnapshot: RemoveSnapshot,
  restore: Restore,
};
