// Modal dialogs, and short messages about the result of an action.

import { html, Store, useLayoutEffect, useRef, useState, useStore } from "../lib/ui.js";
import { Button, Failure, IconButton, Notice } from "./widgets.js";

const MESSAGE_MS = 5000;

/**
 * A form in the browser's own modal dialog, which keeps the focus inside and returns it afterwards.
 * `onSubmit` gets the fields. The dialog shows its error, or else closes unless it `staysOpen`.
 */
export function Dialog({ title, action, kind = "primary", staysOpen, onSubmit, onClose, children }) {
  const ref = useRef();
  const [{ isBusy, error }, setState] = useState({});
  useLayoutEffect(() => {
    ref.current.showModal();
    ref.current.querySelector("input")?.select();
  }, []);
  const close = () => ref.current?.close();
  async function submit(event) {
    event.preventDefault();
    if (isBusy) return;
    setState({ isBusy: true });
    try {
      await onSubmit?.(Object.fromEntries(new FormData(event.target)));
      if (staysOpen) setState({});
      else close();
    } catch (error) {
      if (ref.current) setState({ error });
      else show({ error });
    }
  }
  return html`<dialog ref=${ref} aria-label=${title} onClose=${onClose}>
    <form onSubmit=${submit}>
      <h2>${title}</h2>
      ${children}
      <${Failure} error=${error} />
      <footer>
        ${onSubmit && html`<${Button} onClick=${close}>${staysOpen ? "Close" : "Cancel"}<//>`}
        <${Button} type="submit" kind=${kind} aria-busy=${isBusy}>${action}<//>
      </footer>
    </form>
  </dialog>`;
}

export const Field = ({ label, note, ...input }) =>
  html`<label class="field">${label}
    <input autocomplete="off" autocapitalize="off" spellcheck=${false} ...${input} />
    ${note && html`<small>${note}</small>`}
  </label>`;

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
