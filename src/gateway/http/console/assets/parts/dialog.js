// Modal dialogs, and short messages about the result of an action.

import { html, Store, useLayoutEffect, useRef, useState, useStore } from "../lib/ui.js";
import { Button, Failure, IconButton, Notice, Prose } from "./widgets.js";

const MESSAGE_MS = 5000;

/**
 * A form in the browser's own modal dialog, which keeps the focus inside and returns it afterwards.
 * `onSubmit` gets the fields. The dialog shows its error, or else closes unless it `staysOpen`.
 * With `onDryRun`, it first shows what that says of the same fields, and waits for another submit.
 */
export function Dialog({ title, action, kind = "primary", onSubmit, onClose, children, ...options }) {
  const { staysOpen, onDryRun, showsHint, isWide } = options;
  const ref = useRef();
  const [{ isBusy, error, review }, setState] = useState({});
  useLayoutEffect(() => {
    ref.current.showModal();
    ref.current.querySelector("input")?.select();
  }, []);
  useLayoutEffect(() => {
    if (error || review) ref.current.scrollTo(0, ref.current.scrollHeight);
  }, [error, review]);
  const close = () => ref.current?.close();
  async function submit(event) {
    event.preventDefault();
    if (isBusy) return;
    setState({ isBusy: true });
    try {
      const fields = Object.fromEntries(new FormData(event.target));
      const of = JSON.stringify(fields);
      if (onDryRun && review?.of !== of) return setState({ review: { ...(await onDryRun(fields)), of } });
      await onSubmit?.(fields);
      if (staysOpen) setState({});
      else close();
    } catch (error) {
      if (ref.current) setState({ error });
      else show({ error });
    }
  }
  // The second half of a double click must not confirm a review.
  const onClick = (event) => review && event.detail > 1 && event.preventDefault();
  return html`<dialog ref=${ref} class=${isWide ? "wide" : ""} aria-label=${title} onClose=${onClose}>
    <form onSubmit=${submit} onInput=${() => review && setState({})}>
      <h2>${title}</h2>
      ${children}
      ${review && html`<${Notice} tone="warning"><${Prose} of="this will ${review.would}" />.<//>`}
      <${Failure} error=${error} showsHint=${showsHint} />
      <footer>
        ${onSubmit && html`<${Button} onClick=${close}>${staysOpen ? "Close" : "Cancel"}<//>`}
        <${Button} type="submit" kind=${kind} aria-busy=${isBusy} onClick=${onClick}>
          ${onDryRun && !review ? "Review" : action}
        <//>
      </footer>
    </form>
  </dialog>`;
}

export const Field = ({ label, note, ...input }) =>
  html`<label class="field">${label}
    <input autocomplete="off" autocapitalize="off" spellcheck=${false} ...${input} />
    ${note && html`<small>${note}</small>`}
  </label>`;

export const Check = ({ label, ...input }) =>
  html`<label class="check"><input type="checkbox" ...${input} />${label}</label>`;

/** `options` has pairs of a value and its label. */
export function Options({ label, name, note, options, defaultValue = options[0][0] }) {
  const [value, setValue] = useState(defaultValue);
  return html`<label class="field">${label}
    <select aria-label=${label} name=${name} value=${value} onInput=${(it) => setValue(it.target.value)}>
      ${options.map(([it, text]) => html`<option value=${it}>${text}</option>`)}
    </select>
    ${note && html`<small>${note}</small>`}
  </label>`;
}

/** Shows a new credential. `fields` maps each label to its value. */
export const Secret = ({ title, fields, note, onClose }) =>
  html`<${Dialog} title=${title} action="Done" onClose=${onClose}>
    ${Object.entries(fields).map(
      ([label, value]) => html`<${Field} label=${label} value=${value} readonly onFocus=${(it) => it.target.select()} />`,
    )}
    <${Notice} tone="warning" title="Save the secret now.">It is not shown again. ${note}<//>
  <//>`;

/** Returns the open dialog, and `open(Component, props)`. A dialog gets `open` for its successor. */
export function useDialog(onClosed) {
  const [shown, setShown] = useState(null);
  const open = (Component, props) => setShown({ Component, props });
  function onClose() {
    setShown((it) => (it === shown ? null : it));
    onClosed?.();
  }
  return [shown && html`<${shown.Component} key=${shown} ...${shown.props} open=${open} onClose=${onClose} />`, open];
}

const message = new Store({});
let timer;

/** Shows `text` for a moment, or `error` until it is dismissed. */
export function show({ text, error }) {
  message.set({ text, error });
  clearTimeout(timer);
  if (text) timer = setTimeout(() => show({}), MESSAGE_MS);
}

/** Shows the error of an action, or `text` once it has succeeded. */
export const report = (action, text) =>
  action.then(
    () => show({ text }),
    (error) => show({ error }),
  );

export function Message() {
  const { text, error } = useStore(message);
  if (!text && !error) return null;
  return html`<div class="message">
    ${text ? html`<${Notice} tone="good">${text}<//>` : html`<${Failure} error=${error} />`}
    <${IconButton} icon="close" label="Dismiss" onClick=${() => show({})} />
  </div>`;
}
