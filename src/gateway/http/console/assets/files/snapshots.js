// The dialogs that list, create and delete snapshots, and that restore a file from one.

import { get, pathsTo, request, snapshotOf, url } from "../lib/api.js";
import { bytes, exactDate, visible } from "../lib/format.js";
import { filesLink } from "../lib/route.js";
import { html, useLoad } from "../lib/ui.js";
import { Dialog, Field, show } from "../parts/dialog.js";
import { Button, Empty, IconButton, Loaded, Name } from "../parts/widgets.js";

/** Resolves to `{}` if the request fails with one of these statuses. */
const getUnless = (statuses, target, signal) =>
  get(target, signal).catch((it) => (statuses.includes(it.status) ? {} : Promise.reject(it)));

/** Lists the snapshots of a directory and of those above it, newest first. */
export function Snapshots({ path, top, mayConfigure, onAction, onClose }) {
  const live = snapshotOf(path)?.live ?? path;
  const result = useLoad(async (signal) => {
    const load = (it) => getUnless([403, 404], url("snapshots", it), signal);
    const lists = await Promise.all(pathsTo(live, top).map(load));
    const all = lists.flatMap((it) => it.snapshots ?? []);
    return all.sort((a, b) => new Date(b.created) - new Date(a.created));
  }, []);
  const below = (directory) => (directory === "/" ? live : live.slice(directory.length));
  const item = (it) => html`<li key=${it.id}>
    <p>
      <a href=${filesLink(it.snapshot_path + below(it.path))}><${Name} of=${it.name} /></a>
      <small>${exactDate(it.created)} · ${it.author} · of <${Name} of=${it.path} /></small>
    </p>
    ${
      mayConfigure &&
      it.path === path &&
      html`<${IconButton} icon="trash" label="Delete ${visible(it.name)}"
        onClick=${() => onAction("removeSnapshot", it)} />`
    }
  </li>`;
  const list = (all) =>
    all.length
      ? html`<ul class="trash">${all.map(item)}</ul>`
      : html`<${Empty} icon="events" title="No snapshots" />`;
  return html`<${Dialog} title="Snapshots" action="Close" kind="" onClose=${onClose}>
    ${mayConfigure && html`<${Button} icon="add" onClick=${() => onAction("newSnapshot")}>New snapshot<//>`}
    <${Loaded} result=${result} what="the snapshots">${list}<//>
  <//>`;
}

export function NewSnapshot({ path, onAction }) {
  const create = ({ name }) => request("POST", url("snapshots", path, { name: name || null }));
  return html`<${Dialog} title="New snapshot" action="Create" onSubmit=${create}
    onClose=${() => onAction("snapshots")}>
    <${Field} label="Name" name="name" note="By default, the time." />
  <//>`;
}

export function RemoveSnapshot({ entry: { path, name, id }, onAction }) {
  const remove = () => request("DELETE", url("snapshots", path, { name, id }));
  return html`<${Dialog} title="Delete this snapshot?" action="Delete" kind="danger"
    onSubmit=${remove} onClose=${() => onAction("snapshots")}>
    <p>What only <strong><${Name} of=${name} /></strong> holds will be erased for good.</p>
  <//>`;
}

/** Replaces only the version that it has shown. After a conflict it shows the newer one. */
export function Restore({ entry, onClose }) {
  const { live } = snapshotOf(entry.path);
  const result = useLoad((signal) => getUnless([404], url("entries", live), signal), []);
  async function restore({ to }) {
    const if_match = to === live ? result.data?.etag : null;
    const operations = [{ op: "cp", from: entry.path, to, if_match }];
    await request("POST", url("batch"), { json: { operations } }).finally(result.reload);
    show({ text: `Restored ${visible(to)}.` });
  }
  const effect = ({ etag, version, modified, size }) =>
    etag &&
    html`<p>Unless you change the path, this replaces version ${version} of the live
      file (${exactDate(modified)}, ${bytes(size)}).</p>`;
  return html`<${Dialog} title="Restore" action="Restore" onSubmit=${restore} onClose=${onClose}>
    <${Field} label="Restore to" name="to" defaultValue=${live} required
      note="The directory must exist." />
    <${Loaded} result=${result} what="the live file">${effect}<//>
  <//>`;
}
