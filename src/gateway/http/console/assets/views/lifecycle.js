// The form for the common lifecycle rules of a bucket. It keeps all other rules as they are.

import { html, useState } from "../lib/ui.js";
import { Check, Dialog, Field } from "../parts/dialog.js";
import { Button, IconButton, Name } from "../parts/widgets.js";

/** Each action of the form, with its one element and its label. */
const ACTIONS = {
  Expiration: ["Days", "Delete objects after"],
  NoncurrentVersionExpiration: ["NoncurrentDays", "Erase old versions after"],
  AbortIncompleteMultipartUpload: ["DaysAfterInitiation", "Abort uploads after"],
};

const hasOnly = (element, name) => Object.keys(element ?? {}).every((it) => it === name);

const isCommon = (rule) =>
  hasOnly(rule.Filter, "Prefix") && Object.entries(ACTIONS).every(([action, [name]]) => hasOnly(rule[action], name));

function Rule({ rule, number, onChange, onRemove }) {
  const days = ([action, [name, label]]) => html`<${Field} label=${label} type="number" min="1" placeholder="Never"
    note="Days" value=${rule[action]?.[name] ?? ""}
    onInput=${({ target: { value } }) => onChange({ [action]: value ? { [name]: +value } : undefined })} />`;
  const fields = html`<${Field} label="Keys that start with" placeholder="All keys"
      value=${rule.Filter?.Prefix ?? rule.Prefix ?? ""}
      onInput=${({ target }) => onChange({ Prefix: undefined, Filter: { Prefix: target.value } })} />
    <div class="conditions">${Object.entries(ACTIONS).map(days)}</div>`;
  return html`<section class="card" aria-label="Rule ${number}">
    <header>
      <h2><${Name} of=${rule.ID || `Rule ${number}`} /></h2>
      <${Check} label="Enabled" checked=${rule.Status === "Enabled"}
        onInput=${({ target }) => onChange({ Status: target.checked ? "Enabled" : "Disabled" })} />
      <${IconButton} icon="trash" label="Remove rule ${number}" onClick=${onRemove} />
    </header>
    ${isCommon(rule) ? fields : html`<small>It has tags, sizes, a date or other elements. Edit those as JSON.</small>`}
  </section>`;
}

/** `onSave` gets the text of the document, or null. `onJson` gets the rules so far. */
export function Lifecycle({ name, stored, onSave, onJson, onClose }) {
  const [rules, setRules] = useState(stored?.Rules ?? []);
  const json = rules.length ? { Rules: rules } : null;
  const rule = (it, at) => html`<${Rule} rule=${it} number=${at + 1}
    onChange=${(fields) => setRules((last) => last.with(at, { ...last[at], ...fields }))}
    onRemove=${() => setRules(rules.toSpliced(at, 1))} />`;
  return html`<${Dialog} title="Lifecycle of ${name}" action="Save" isWide onClose=${onClose}
    onSubmit=${() => onSave(json && JSON.stringify(json))}>
    ${rules.length ? rules.map(rule) : html`<p>Without a rule, nothing expires.</p>`}
    <div class="actions">
      <${Button} icon="add" onClick=${() => setRules([...rules, { Status: "Enabled", Filter: {} }])}>Add a rule<//>
      <${Button} onClick=${() => onJson(json)}>Edit as JSON<//>
    </div>
  <//>`;
}
