// The file browser: one directory, the actions on it, and the details of one entry.

import { download, get, nameOf, parentOf, pathsTo, snapshotOf, url } from "../lib/api.js";
import { count, plural } from "../lib/format.js";
import { filesLink } from "../lib/route.js";
import { html, useEffect, useMemo, useRef, useState, useStore } from "../lib/ui.js";
import { report } from "../parts/dialog.js";
import { Badge, Button, Empty, Failure, IconButton, Loading, Name, Notice } from "../parts/widgets.js";
import { Details } from "./details.js";
import { DIALOGS } from "./dialogs.js";
import { BY_NAME, isByName, List, sorted } from "./list.js";
import { Listing } from "./listing.js";
import { chosenItems, droppedItems, enqueue } from "./queue.js";

/** Keeps the bounds of a search within the longest name, 255 bytes. */
const SEARCH_CHARACTERS_MAX = 80;
const NO_NAMES = new Set();

/** Returns the key's prefix, or else an ordinary user's home directory if there is one. */
async function startOf({ admin, user, key }) {
  if (admin || key.prefix !== "/") return key.prefix;
  return get(url("entries", `/home/${user}`)).then(
    (home) => home.path,
    () => "/",
  );
}

function Breadcrumbs({ path, top }) {
  const label = (it) =>
    it === "/" ? "All files" : html`<${Name} of=${it === top ? it : nameOf(it)} />`;
  return html`<nav class="breadcrumbs" aria-label="Path">
    ${pathsTo(path, top).map(
      (it) =>
        html`<a href=${filesLink(it)} aria-current=${it === path && "location"}>${label(it)}</a>`,
    )}
  </nav>`;
}

function UploadButton({ path, isDirectory, ...button }) {
  const input = useRef();
  function onChange({ target }) {
    enqueue(path, chosenItems(target.files));
    target.value = "";
  }
  return html`<input type="file" hidden multiple webkitdirectory=${isDirectory} ref=${input}
    onChange=${onChange} />
    <${Button} ...${button} onClick=${() => input.current.click()} />`;
}

/** Makes the whole window a target for files, and returns whether some are held over it. */
function useDrop(path, isAllowed) {
  const [isOver, setOver] = useState(false);
  useEffect(() => {
    const stop = new AbortController();
    function onDrag(event) {
      if (!event.dataTransfer.types.includes("Files")) return;
      event.preventDefault();
      setOver(isAllowed && (event.type === "dragover" || !!event.relatedTarget));
      if (event.type === "drop" && isAllowed) {
        report(droppedItems(event.dataTransfer).then((items) => enqueue(path, items)));
      }
    }
    for (const type of ["dragover", "dragleave", "drop"]) addEventListener(type, onDrag, stop);
    return () => stop.abort();
  }, [path, isAllowed]);
  return isOver;
}

function Placeholder({ entries, error, search, mayWrite }) {
  if (!entries) return !error && html`<${Loading} />`;
  if (entries.length) return null;
  return search
    ? html`<${Empty} icon="files" title="No name starts with that">The search is case-sensitive.<//>`
    : html`<${Empty} icon="files" title="This directory is empty">
      ${mayWrite && "Drop files or directories here to upload them."}
    <//>`;
}

function Selection({ entries, mayWrite, onRemove, onClear }) {
  const files = entries.filter((it) => it.kind === "file");
  async function downloadAll() {
    for (const { path, version } of files) await download(path, version);
  }
  return html`<div class="actions" role="group" aria-label="Selection">
    <strong>${count(entries.length)} selected</strong>
    ${files.length > 0 && html`<${Button} icon="download" onClick=${() => report(downloadAll())}>Download ${plural(files.length, "file")}<//>`}
    ${mayWrite && html`<${Button} icon="trash" onClick=${onRemove}>Delete selected<//>`}
    <${IconButton} icon="close" label="Clear the selection" onClick=${onClear} />
  </div>`;
}

function Browser({ me, path }) {
  const { key } = me;
  const snapshot = snapshotOf(path);
  const mayWrite = me.mayWrite && !snapshot;
  const ref = useRef();
  // The search, the selection and the dialog belong to one directory.
  const [state, setState] = useState({});
  const { search = "", selected, dialog, checked = NO_NAMES } = state.path === path ? state : {};
  const change = (fields) =>
    setState((last) => ({ ...(last.path === path && last), path, ...fields }));
  useEffect(() => change({}), [path]);
  const listing = useMemo(() => new Listing(path, search), [path, search]);
  useEffect(() => listing.start(), [listing]);
  const { entries, isComplete, isLive, error, changes } = useStore(listing);
  const isOver = useDrop(path, mayWrite);
  const entry = selected && entries?.find((it) => it.name === selected);
  const Dialog = DIALOGS[dialog?.name];
  const [order, setOrder] = useState(BY_NAME);
  const rows = useMemo(() => sorted(entries ?? [], order), [entries, order]);
  // A name that has left the list is no longer selected, and a new entry of that name is not either.
  const chosen = useMemo(() => rows.filter((it) => checked.has(it.name)), [rows, checked]);
  useEffect(() => {
    if (chosen.length < checked.size) change({ checked: new Set(chosen.map((it) => it.name)) });
  }, [chosen]);
  function onCheck(some, isChecked) {
    const names = new Set(checked);
    for (const { name } of some) names[isChecked ? "add" : "delete"](name);
    change({ checked: names });
  }
  const partial = isByName(order) ? "scroll for more" : "only these are sorted";

  function onAction(name, entry) {
    if (name === "up") location.hash = filesLink(path === key.prefix ? path : parentOf(path));
    else if (name === "open" && entry.kind === "dir") location.hash = filesLink(entry.path);
    else if (name === "open" || name === "details") change({ selected: entry.name });
    else if (name === "reveal") reveal(entry);
    else if (name === "removeChecked") mayWrite && change({ dialog: { name, entries: chosen } });
    else if (mayWrite || !["rename", "remove"].includes(name)) change({ dialog: { name, entry } });
  }
  function reveal({ path, name }) {
    const search = [...name].slice(0, SEARCH_CHARACTERS_MAX).join("");
    setState({ path: parentOf(path), search, selected: name });
    location.hash = filesLink(parentOf(path));
  }
  function closeDetails() {
    change({ selected: null });
    ref.current.querySelector(".rows").focus();
  }

  return html`<div class="toolbar">
      <${Breadcrumbs} path=${path} top=${key.prefix} />
      <input type="search" placeholder="Name starts with" aria-label="Name starts with" value=${search}
        maxlength=${SEARCH_CHARACTERS_MAX}
          onInput=${({ target }) => change({ search: target.value.replaceAll("/", "") })} />
      <${IconButton} icon="search" label="Search" onClick=${() => onAction("search")} />
      <${IconButton} icon="users" label="Access to this directory" onClick=${() => onAction("access")} />
      <${Button} icon="events" onClick=${() => onAction("snapshots")}>Snapshots<//>
      ${!snapshot && html`<${Button} icon="trash" onClick=${() => onAction("trash")}>Trash<//>`}
      ${
        mayWrite &&
        html`<${Button} icon="add" onClick=${() => onAction("mkdir")}>New directory<//>
        <${UploadButton} path=${path} isDirectory icon="files">Upload directory<//>
        <${UploadButton} path=${path} icon="upload" kind="primary">Upload<//>`
      }
    </div>
    ${
      snapshot &&
      html`<${Notice} tone="info" title="Snapshots are read-only.">
        <a href=${filesLink(snapshot.live)}>Go to the live directory</a>
      <//>`
    }
    <${Failure}
      title=${entries ? "This list may be out of date." : "Cannot list this directory."} error=${error} />
    <div class="browser" ref=${ref}>
      <div class="card list ${isOver ? "drop-target" : ""}">
        <${List} listing=${listing} entries=${rows} isComplete=${isComplete}
          order=${order} onOrder=${setOrder} checked=${checked} onCheck=${onCheck}
          selected=${selected} onAction=${onAction}>
          <${Placeholder} entries=${entries} error=${error} search=${search} mayWrite=${mayWrite} />
        <//>
        <footer>
          <small>${
            entries &&
            (isComplete
              ? plural(entries.length, "entry", "entries")
              : `${count(entries.length)} entries so far; ${partial}`)
          }</small>
          ${
            chosen.length > 0 &&
            html`<${Selection} entries=${chosen} mayWrite=${mayWrite}
            onRemove=${() => onAction("removeChecked")} onClear=${() => change({ checked: NO_NAMES })} />`
          }
          ${entries && html`<${Badge} tone=${isLive ? "good" : "info"}>${isLive ? "Live" : "Not live"}<//>`}
        </footer>
      </div>
      ${
        entry &&
        html`<${Details} key=${entry.path} entry=${entry} mayWrite=${mayWrite}
        mayRestore=${snapshot && me.mayWrite} onAction=${onAction} onClose=${closeDetails} />`
      }
    </div>
    ${
      Dialog &&
      html`<${Dialog} path=${path} entry=${dialog.entry} entries=${dialog.entries} mayWrite=${mayWrite} changes=${changes}
      mayConfigure=${mayWrite && me.mayConfigure}
      top=${key.prefix} onAction=${onAction} onClose=${() => (change({ dialog: null }), listing.invalidate())} />`
    }`;
}

export function Files({ me, path }) {
  useEffect(() => {
    let isWanted = !path;
    if (isWanted) startOf(me).then((start) => isWanted && location.replace(filesLink(start)));
    return () => (isWanted = false);
  }, [path]);
  return path ? html`<${Browser} me=${me} path=${path} />` : html`<${Loading} />`;
}
