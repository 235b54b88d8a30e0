// The rows of a directory. Only those on the screen exist as elements.

import { bytes, date } from "../lib/format.js";
import { html, useEffect, useSize, useState } from "../lib/ui.js";
import { Icon } from "../parts/icon.js";
import { Name } from "../parts/widgets.js";

/** The height of `.row` in the style sheet. */
const ROW_PX = 40;
const SPARE_ROWS = 10;

export const sizeOf = (entry) => bytes(entry.kind === "dir" ? entry.bytes : entry.size);

/** `onAction(action, entry)` gets `open`, `details`, `rename`, `remove` or `up`. */
export function List({ listing, entries, isComplete, selected, onAction, children }) {
  const [ref, { height }] = useSize();
  const [top, setTop] = useState(0);
  const [cursorRow, setCursor] = useState(0);
  const cursor = Math.max(0, Math.min(cursorRow, entries.length - 1));
  const rows = Math.floor(height / ROW_PX);
  const first = Math.max(0, Math.floor(top / ROW_PX) - SPARE_ROWS);
  const end = first + rows + 2 * SPARE_ROWS;
  useEffect(() => listing.setView(first, end), [listing, first, end]);
  useEffect(() => {
    setCursor(0);
    ref.current.scrollTop = 0;
  }, [listing]);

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
      role="option" aria-selected=${entry.name === selected} aria-posinset=${at + 1}
      aria-setsize=${isComplete ? entries.length : -1} style=${{ top: `${at * ROW_PX}px` }}
        onClick=${click("open")}>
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

  return html`<div class="row headings" aria-hidden="true">
      <span /><span>Name</span><span class="number">Size</span>
      <span class="optional">Modified</span><span class="optional">Owner</span>
    </div>
    <div class="rows" ref=${ref} role="listbox" aria-label="Entries" tabindex="0"
      aria-activedescendant=${entries.length ? `row-${cursor}` : null}
      onScroll=${(event) => setTop(event.target.scrollTop)} onKeyDown=${onKeyDown}>
      <div style=${{ height: `${entries.length * ROW_PX}px` }}>${entries.slice(first, end).map(row)}</div>
      ${children}
    </div>`;
}
