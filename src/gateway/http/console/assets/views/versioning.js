// Edits the versioning, Object Lock and default retention of a bucket or another directory.

import { request, url } from "../lib/api.js";
import { html, useState } from "../lib/ui.js";
import { Dialog, Field, show } from "../parts/dialog.js";
import { Notice } from "../parts/widgets.js";

const DAY_MS = 86_400_000;
const STATES = {
  off: ["Off", "Old versions expire, and deleted objects go to the trash."],
  enabled: ["Enabled", "All versions are kept. This can be suspended, but not turned off."],
  suspended: ["Suspended", "Earlier versions stay, but new ones replace each other."],
  locked: ["Enabled, with Object Lock", "Versions can have retentions and legal holds."],
};
const MODES = {
  none: ["None", "A version is retained only on request."],
  governance: ["Governance", "Only the owner or an administrator can erase a new version early."],
  compliance: ["Compliance", "No user can erase a new version early, not even an administrator."],
};

const Select = ({ label, options, value, allows = () => true, onChange }) =>
  html`<label class="field">${label}
    <select aria-label=${label} value=${value} onChange=${(it) => onChange(it.target.value)}>
      ${Object.entries(options).map(([it, [text]]) => allows(it) && html`<option value=${it}>${text}</option>`)}
    </select>
    <small>${options[value][1]}</small>
  </label>`;

export function Versioning({ name, path, stored, what = "bucket", onClose }) {
  const before = stored.object_lock ? "locked" : stored.versioning;
  const [state, setState] = useState(before);
  const [mode, setMode] = useState(stored.retention_mode ?? "none");
  const isLocked = state === "locked";
  const isPermanent = isLocked && (before !== "locked" || mode === "compliance");
  async function save({ days = 0, confirmation }) {
    if (state === "off") return;
    if (isPermanent && confirmation !== name) throw new Error(`enter the name of the ${what} to confirm: ${name}`);
    const lock = { object_lock: true, retain_for: `${Math.round(days * DAY_MS)}ms` };
    if (mode !== "none") lock.retention_mode = mode;
    await request("PUT", url("versioning", path), { json: isLocked ? lock : { versioning: state } });
    show({ text: "The change is in force." });
  }
  const retention = html`<${Select} label="Default retention" options=${MODES} value=${mode} onChange=${setMode} />
    ${
      mode !== "none" &&
      html`<${Field} label="Days" name="days" type="number" step="any" min="1e-8" required
        defaultValue=${stored.retain_for_ms / DAY_MS || ""} note="Mounts can then only read this ${what}." />`
    }`;
  const warning = html`<${Notice} tone="warning" title="This is permanent.">
      Object Lock cannot be turned off, and a ${what} with locked versions cannot be deleted.
    <//>
    <${Field} label="Name of the ${what}, to confirm" name="confirmation" />`;
  return html`<${Dialog} title="Versioning of ${name}" action="Save" kind=${isPermanent ? "danger" : "primary"}
    onSubmit=${save} onClose=${onClose}>
    <${Select} label="State" options=${STATES} value=${state} onChange=${setState}
      allows=${(it) => it === before || (before !== "locked" && it !== "off")} />
    ${isLocked && retention}${isPermanent && warning}
  <//>`;
}
