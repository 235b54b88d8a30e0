// Shows the content of a file without running it. Text is only ever a text node. A picture is only
// ever an <img> with a `data:` URL, which runs no script and has no origin if it is opened by
// itself. A `blob:` URL of an SVG file would run in the console's origin.

import { request, url } from "../lib/api.js";
import { bytes } from "../lib/format.js";
import { html, useLoad, useState } from "../lib/ui.js";
import { Loaded } from "../parts/widgets.js";

const TEXT_BYTES_MAX = 64 * 1024;
const PICTURE_BYTES_MAX = 16 * 1024 * 1024;

const PICTURE_TYPES = new Map(
  Object.entries({
    png: "png",
    jpg: "jpeg",
    jpeg: "jpeg",
    gif: "gif",
    webp: "webp",
    avif: "avif",
    svg: "svg+xml",
  }),
);

const dataUrl = (blob) =>
  new Promise((resolve, reject) => {
    const reader = new FileReader();
    reader.onload = () => resolve(reader.result);
    reader.onerror = reject;
    reader.readAsDataURL(blob);
  });

async function load({ path, name, size, version }, signal) {
  if (size === 0) return { note: "This file is empty." };
  const type = PICTURE_TYPES.get(name.split(".").pop().toLowerCase());
  if (type && size > PICTURE_BYTES_MAX) return { note: "This picture is too large for a preview." };
  const headers = { Range: `bytes=0-${(type ? PICTURE_BYTES_MAX : TEXT_BYTES_MAX) - 1}` };
  const read = (response) => response.arrayBuffer();
  const content = await request("GET", url("files", path, { version }), { headers, signal, read });
  if (type) return { picture: await dataUrl(new Blob([content], { type: `image/${type}` })) };
  const text = new TextDecoder().decode(content, { stream: true });
  if (/[\0\ufffd]/.test(text)) return { note: "There is no preview for this kind of file." };
  return { text, note: size > TEXT_BYTES_MAX && `The first ${bytes(TEXT_BYTES_MAX)}.` };
}

/** Give it the ETag as its `key`, so that it never shows another version while it loads. */
export function Preview({ file }) {
  const result = useLoad((signal) => load(file, signal), []);
  const [isBroken, setBroken] = useState(false);
  const content = ({ picture, text, note }) => html`<div class="preview">
    ${picture && !isBroken && html`<img src=${picture} alt="Preview" onError=${() => setBroken(true)} />`}
    ${text && html`<pre tabindex="0" aria-label="Preview">${text}</pre>`}
    ${(note || isBroken) && html`<small>${note || "The browser cannot show this picture."}</small>`}
  </div>`;
  return html`<${Loaded} result=${result} what="the preview">${content}<//>`;
}
