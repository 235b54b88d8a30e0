// The progress of uploads, and the questions that they raise. It stays while the view changes.

import { nameOf } from "../lib/api.js";
import { bytes, count, plural } from "../lib/format.js";
import { html, useStore } from "../lib/ui.js";
import { Button, IconButton, Meter, Name, Prose } from "../parts/widgets.js";
import { isActive, queue, retry, skip } from "./queue.js";

const ROWS_MAX = 20;

const sum = (uploads, figure) => uploads.reduce((total, it) => total + figure(it), 0);

function Row({ upload }) {
  const { state, path, file, sent, error } = upload;
  const note = {
    sending: () => `${bytes(sent)} of ${bytes(file?.size ?? 0)}`,
    exists: () => "A file with this name exists.",
    failed: () => html`<${Prose} of=${error.message} />`,
  }[state];
  return html`<li class=${state}>
    <p><span class="cut" title=${path}><${Name} of=${nameOf(path)} /></span><small>${note()}</small></p>
    ${
      state !== "sending" &&
      html`<${Button} onClick=${() => retry([upload])}>
      ${state === "exists" ? "Replace" : "Retry"}
    <//>`
    }
    <${Button} onClick=${() => skip([upload])}>Skip<//>
  </li>`;
}

export function Uploads() {
  const { uploads } = useStore(queue);
  if (!uploads.length) return null;
  const {
    sending = [],
    exists = [],
    failed = [],
    done = [],
    skipped = [],
  } = Object.groupBy(uploads, (it) => it.state);
  const [active, files] = [uploads.filter(isActive), done.filter((it) => it.file)];
  const size = (it) => it.file?.size ?? 0;
  const [sent, total] = [
    sum(done, size) + sum(sending, (it) => it.sent),
    sum(done, size) + sum(active, size),
  ];
  const rest = Object.entries({ "waiting for you": exists, failed, skipped }).filter(
    ([, it]) => it.length,
  );
  const rows = [...exists, ...failed, ...sending].slice(0, ROWS_MAX);
  return html`<section class="card uploads" aria-label="Uploads">
    <header>
      <div role="status">
        <h2>${
          active.length
            ? `Uploading, ${count(active.length)} left`
            : `${plural(files.length, "file")} uploaded`
        }</h2>
        <small>
          ${[bytes(sent), ...rest.map(([what, it]) => `${count(it.length)} ${what}`)].join(" · ")}
        </small>
      </div>
      ${
        active.length
          ? html`<${Button} onClick=${() => skip(active)}>Cancel<//>`
          : html`<${IconButton} icon="close" label="Close the uploads"
            onClick=${() => queue.set({ uploads: [] })} />`
      }
    </header>
    ${active.length > 0 && html`<${Meter} label="Uploaded" fraction=${sent / (total || 1)} />`}
    ${rows.length > 0 && html`<ul>${rows.map((it) => html`<${Row} upload=${it} />`)}</ul>`}
    ${
      exists.length > 1 &&
      html`<div class="actions">
      <${Button} onClick=${() => retry(exists)}>Replace all ${count(exists.length)}<//>
      <${Button} onClick=${() => skip(exists)}>Skip all<//>
    </div>`
    }
    ${
      failed.length > 1 &&
      html`<${Button} onClick=${() => retry(failed)}>Retry all ${count(failed.length)}<//>`
    }
  </section>`;
}
