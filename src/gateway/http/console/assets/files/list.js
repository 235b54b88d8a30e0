// The rows of a directory. Only those on the screen exist as elements.

import { bytes, date, visible } from "../lib/format.js";
import { html, useEffect, useSize, useState } from "../lib/ui.js";
import { Icon } from "../parts/icon.js";
import { Name } from "../parts/widgets.js";
import { MARGIN_ROWS } from "./listing.js";

/** The height of `.row` in the style sheet. */
const ROW_PX = 40;
const SPARE_ROWS = 10;

export const sizeOf = (entry) => bytes(entry.kind === "dir" ? entry.bytes : entry.size);

/** The order in which the cluster lists a directory. Any other needs all entries. */
export const BY_NAME = { column: "Name", isDescending: false };
/** The most entries that are loaded in order to sort them. */
const SORTED_MAX = 10_000;
const SORT_KEYS = {
  Size: (entry) => (entry.kind === "dir" ? entry.bytes : entry.size) ?? -1,
  Modified: (entry) => entry.modified_ns,
};

export const isByName = ({ column, isDescending }) => column === "Name" && !isDescending;

/** Sorts entries that are in the order of their names. */
export function sorted(entries, { column, isDescending }) {
  const key = SORT_KEYS[column];
  const ascending = key ? entries.toSorted((a, b) => key(a) - key(b)) : entries;
  return isDescending ? ascending.toReversed() : ascending;
}

function Heading({ column, order, onOrder }) {
  const isActive = order.column === column;
  // The first click shows the largest or the newest.
  const isDescending = isActive ? !order.isDescending : column !== "Name";
  const direction = isActive ? (order.isDescending ? "descending" : "ascending") : null;
  return html`<button type="button" aria-label="Sort by ${column.toLowerCase()}" aria-description=${direction}
    onClick=${() => onOrder({ column, isDescending })}>${column}${isActive && (order.isDescending ? " ↓" : " ↑")}</button>`;
}

/**
 * `onAction(action, entry)` gets `open`, `details`, `rename`, `remove` or `up`. `selected` is the name whose
 * details are shown, and `checked` the set of names that an action on several entries takes.
 */
export function List({ listing, entries, isComplete, selected, onAction, children, ...choices }) {
  const { order, onOrder, checked, onCheck } = choices;
  const [ref, { height }] = useSize();
  const [top, setTop] = useState(0);
  const [cursorRow, setCursor] = useState(0);
  const cursor = Math.max(0, Math.min(cursorRow, entries.length - 1));
  const rows = Math.floor(height / ROW_PX);
  const first = Math.max(0, Math.floor(top / ROW_PX) - SPARE_ROWS);
  const end = first + rows + 2 * SPARE_ROWS;
  const view = isByName(order) ? [first, end] : [0, SORTED_MAX - MARGIN_ROWS - 1];
  useEffect(() => listing.setView(...view), [listing, ...view]);
  useEffect(() => {
    setCursor(0);
    ref.current.scrollTop = 0;
  }, [listing, order]);
  const isAllChecked = entries.length > 0 && checked.size > 0 && entries.every((it) => checked.has(it.name));
  const checkAll = () => onCheck(entries, !isAllChecked);

  /** With `isRange`, also the rows between the cursor and this one. */
  function toggle(at, isRange) {
    const from = isRange ? cursor : at;
    onCheck(entries.slice(Math.min(from, at), Math.max(from, at) + 1), !checked.has(entries[at].name));
    setCursor(at);
  }

  function moveTo(target) {
    const [row, list] = [Math.max(0, Math.min(target, entries.length - 1)), ref.current];
    setCursor(row);
    list.scrollTop = Math.min(row * ROW_PX, Math.max(list.scrollTop, (row + 1) * ROW_PX - height));
  }

  function onKeyDown(event) {
    const step = {
      ArrowDown: 1,
      ArrowUp: -1,
      PageDown: rows,
      PageUp: -rows,
      End: Infinity,
      Home: -Infinity,
    }[event.key];
    const action = {
      Enter: "open",
      " ": "details",
      F2: "rename",
      Delete: "remove",
      Backspace: "up",
    }[event.key];
    if (step) moveTo(cursor + step);
    else if (event.key === "x" && entries[cursor]) toggle(cursor);
    else if (event.key === "a" && (event.ctrlKey || event.metaKey)) checkAll();
    else if (action === "remove" && checked.size) onAction("removeChecked");
    else if (action === "up" || (action && entries[cursor])) onAction(action, entries[cursor]);
    else return;
    event.preventDefault();
  }

  function row(entry, index) {
    const at = first + index;
    const click = (action) => (event) => {
      event.stopPropagation();
      setCursor(at);
      onAction(action, entry);
    };
    return html`<div key=${entry.name} id="row-${at}"
      class="row ${entry.kind} ${at === cursor ? "cursor" : ""}"
      role="option" aria-selected=${entry.name === selected || checked.has(entry.name)} aria-posinset=${at + 1}
      aria-setsize=${isComplete ? entries.length : -1} style=${{ top: `${at * ROW_PX}px` }}
        onClick=${click("open")}>
      <label class="check" onClick=${(event) => event.stopPropagation()}>
        <input type="checkbox" tabindex="-1" aria-label="Select ${visible(entry.name)}"
          checked=${checked.has(entry.name)} onClick=${(event) => toggle(at, event.shiftKey)} />
      </label>
      <${Icon} name=${entry.kind === "dir" ? "files" : "file"} />
      <span class="cut">
        <${Name} of=${entry.name} />
        ${entry.target && html`<small> → <${Name} of=${entry.target} /></small>`}
      </span>
      <small class="number">${sizeOf(entry)}</small>
      <small class="optional">${date(entry.modified)}</small>
      <small class="optional cut">${entry.owner}</small>
      <span class="more" title="Details" aria-hidden="true" onClick=${click("details")}>
        <${Icon} name="more" />
      </span>
    </div>`;
  }

  const heading = (column) => html`<${Heading} column=${column} order=${order} onOrder=${onOrder} />`;
  return html`<div class="row headings">
      <label class="check"><input type="checkbox" aria-label="Select all" checked=${isAllChecked} onClick=${checkAll} /></label>
      <span /><span>${heading("Name")}</span><span class="number">${heading("Size")}</span>
      <span class="optional">${heading("Modified")}</span><span class="optional">Owner</span>
    </div>
    <div class="rows" ref=${ref} role="listbox" aria-multiselectable="true" aria-label="Entries" tabindex="0"
      aria-activedescendant=${entries.length ? `row-${cursor}` : null}
      onScroll=${(event) => setTop(event.target.scrollTop)} onKeyDown=${onKeyDown}>
      <div style=${{ height: `${entries.length * ROW_PX}px` }}>${entries.slice(first, end).map(row)}</div>
      ${children}
    </div>`;
}
