// Shows the settings in effect in a directory with their origins, and changes its own.

import { get, nameOf, request, url } from "../lib/api.js";
import { exact, visible } from "../lib/format.js";
import { policyLink } from "../lib/route.js";
import { html, useLoad } from "../lib/ui.js";
import { Check, Dialog, Field, Options, show, useDialog } from "../parts/dialog.js";
import { Badge, Button, Card, Loaded, Name, Table } from "../parts/widgets.js";
import { Versioning } from "../views/versioning.js";

/** The label, the meaning and the unit of each setting. */
const STORAGE = {
  redundancy: ["Redundancy", "Copies such as 3x, or an erasure code such as 4+2"],
  ec_min_size: ["Smallest coded chunk", "Shorter ones are replicated", "bytes"],
  after_ms: ["Code after", "New files are replicated until they were not modified for this long", "milliseconds"],
  compression: ["Compression", "Used where it saves 20 %"],
  chunk_size: ["Chunk size", "4KiB to 64MiB", "bytes"],
  inline_size: ["Inline size", "Files up to this size are stored in the metadata", "bytes"],
  trash_for_ms: ["Trash", "How long removed entries can be undeleted", "milliseconds"],
  upload_ttl_ms: ["Interrupted uploads", "How long they are kept", "milliseconds"],
  keep_versions: ["Versions to keep", "Old versions of each file, whatever their age"],
  keep_for_ms: ["Further versions", "How long they are kept", "milliseconds"],
  max_versions: ["Most versions", "The limit for each file"],
};
/** These are set together. The response has the last two only where they apply. */
const REDUNDANCY = ["redundancy", "ec_min_size", "after_ms"];
const VERSIONING = {
  versioning: ["Versioning", "Keeps all versions, whatever the limits above"],
  object_lock: ["Object Lock", "Allows retentions and legal holds", "boolean"],
  retain_for_ms: ["Default retention", "How long a new version cannot be erased", "milliseconds"],
  retention_mode: ["Retention mode", "Governance or compliance"],
};
/** The response has only those that are set. */
const CEILINGS = {
  max_trash_ms: ["Longest trash time", "Also caps a longer one that is set", "milliseconds"],
  max_retention_ms: ["Longest retention", "For new and extended retentions", "milliseconds"],
  no_compliance: ["No compliance mode", "For new and extended retentions", "boolean"],
  no_public_access: ["No public access", "Public policies and ACLs grant nothing", "boolean"],
  no_snapshots: ["No snapshots", "Only administrators create them", "boolean"],
};
const COMPRESSIONS = [["", "Inherit"], ["zstd", "zstd"], ["off", "off"]];

const fieldOf = (key) => key.replace(/_ms$/, "");

function Edit({ path, policy, me, onClose }) {
  const keys = Object.keys(STORAGE).filter((key) => me.admin || !REDUNDANCY.includes(key));
  const text = (key) => (policy[key] ? exact(policy[key].value, STORAGE[key][2]) : "");
  const own = (key) => (policy[key]?.from === path ? text(key) : "");
  async function send(fields, dry_run) {
    const json = { allow_lower_tolerance: !!fields.lower };
    const changed = keys.filter((key) => fields[key] !== own(key));
    if (changed.some((key) => REDUNDANCY.includes(key))) changed.push(...REDUNDANCY);
    for (const key of changed) json[fieldOf(key)] = fields[key].trim() || "inherit";
    return request("PATCH", url("policies", path, { dry_run }), { json }).catch((error) => {
      const key = keys.find((it) => fieldOf(it) === error.path);
      if (key) error.message = `${STORAGE[key][0]}: ${error.message}`;
      throw error;
    });
  }
  const apply = (fields) => send(fields).then(() => show({ text: "The change is in force." }));
  function field(name) {
    const [label, note] = STORAGE[name];
    const input = { name, label, note, defaultValue: own(name) };
    if (name === "compression") return html`<${Options} options=${COMPRESSIONS} ...${input} />`;
    return html`<${Field} placeholder=${own(name) ? "Inherit" : `Inherit ${text(name)}`} ...${input} />`;
  }
  return html`<${Dialog} title="Policy of ${visible(path)}" action="Apply" isWide showsHint
    onDryRun=${(fields) => send(fields, true)} onSubmit=${apply} onClose=${onClose}>
    <p>An empty field inherits. Stored files keep their form until <code>dfs policy apply</code> converts them.</p>
    <div class="fields">${keys.map(field)}</div>
    ${me.admin && html`<${Check} name="lower" label="Accept copies that survive fewer failures than the cluster" />`}
  <//>`;
}

async function load(path, signal) {
  const [{ policy }, entry] = await Promise.all(["policies", "entries"].map((it) => get(url(it, path), signal)));
  return { policy, entry };
}

function Policy({ me, path }) {
  const result = useLoad((signal) => load(path, signal), []);
  const [dialog, open] = useDialog(result.reload);
  function origin(from) {
    if (from === path) return html`<${Badge} tone="good">set here<//>`;
    return from ? html`inherited from <a href=${policyLink(from)}><${Name} of=${from} /></a>` : "default";
  }
  function cards({ policy, entry }) {
    const mayChange = me.mayConfigure && entry.kind === "dir" && (me.admin || entry.owner === me.user);
    const row = ([key, [label, note, unit]]) => html`<tr>
      <td class="wide">${label}<small>${note}</small></td>
      <td><strong>${exact(policy[key].value, unit)}</strong></td>
      <td>${origin(policy[key].from)}</td>
    </tr>`;
    const card = (title, settings, action, onClick) => html`<${Card} title=${title}
      aside=${mayChange && action && html`<${Button} icon="rename" onClick=${onClick}>${action}<//>`}>
      <${Table} label=${title} wraps headings=${["Setting", "Value", "From"]}>${Object.entries(settings).map(row)}<//>
    <//>`;
    const stored = Object.fromEntries(Object.keys(VERSIONING).map((key) => [key, policy[key].value]));
    const versioning = { name: visible(nameOf(path)) || "/", what: "directory", path, stored };
    const storage = Object.fromEntries(Object.entries(STORAGE).filter(([key]) => policy[key]));
    const ceilings = Object.entries(CEILINGS).filter(([key]) => policy[key]);
    return [
      card("Storage and history", storage, "Edit policy", () => open(Edit, { path, policy, me })),
      card("Versioning and Object Lock", VERSIONING, "Edit versioning", () => open(Versioning, versioning)),
      ceilings.length > 0 && card("Ceilings", Object.fromEntries(ceilings)),
    ];
  }
  function go(event) {
    event.preventDefault();
    location.hash = policyLink(event.target.elements.path.value.replace(/^\/*/, "/"));
  }
  return html`<form class="toolbar" onSubmit=${go}>
      <input class="path" name="path" aria-label="Directory" defaultValue=${path} autocapitalize="off" required />
      <${Button} type="submit">Show<//>
    </form>
    <${Loaded} result=${result} what="the policy">${cards}<//>${dialog}`;
}

export const Policies = ({ me, path }) => html`<${Policy} key=${path} me=${me} path=${path ?? me.key.prefix} />`;
