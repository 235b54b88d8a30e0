// Line icons on a grid of 20 by 20.

import { html } from "../lib/ui.js";

const RING = "M10 2.5a7.5 7.5 0 100 15 7.5 7.5 0 000-15z";

const PATHS = {
  overview: "M2 10.5h3.5L8 4l4 12 2.5-5.5H18",
  nodes: "M3 3.5h14v5H3zM3 11.5h14v5H3zM6 6h.1M6 14h.1",
  shards: "M3 3h14v14H3zM10 3v14M10 9h7M3 12.5h7M13.5 9v8",
  repair: "M3.5 9a6.5 6.5 0 0112-2.5M16 3v4h-4M16.5 11a6.5 6.5 0 01-12 2.5M4 17v-4h4",
  events: `${RING}M10 6v4l2.5 2`,
  files: "M2.5 4h5l2 2.5h8V16h-15z",
  buckets: "M3 5c0-3 14-3 14 0S3 8 3 5l2 11c1 2 9 2 10 0l2-11",
  quotas: `${RING}M10 2.5V10l5.3 5.3`,
  backups: "M2.5 3.5h15v4h-15zM4 7.5v9h12v-9M8 11h4",
  keys: "M6.5 10a3.5 3.5 0 100 7 3.5 3.5 0 000-7zM9 11l7.5-7.5M14 6l2.5 2.5",
  users: "M8 3.5a3 3 0 100 6 3 3 0 000-6zM2.5 17c0-6 11-6 11 0M13.5 4a3 3 0 010 5M15.5 13q2 1.5 2 4",
  policies: "M10 2.5L16.5 5c0 6-1.5 10-6.5 12.5C5 15 3.5 11 3.5 5z",
  settings: "M3 6h14M3 14h14M7.5 3.5v5M12.5 11.5v5",
  file: "M4.5 2.5h7l4 4v11h-11zM11.5 2.5v4h4",
  good: `${RING}M7 10.2l2 2 4-4.4`,
  warning: "M10 3l8 13.5H2zM10 8.5v3M10 14h0",
  critical: `${RING}M10 6v4.5M10 13.5h0`,
  info: `${RING}M10 9.5V14M10 6.5h0`,
  upload: "M10 13V3M6 7l4-4 4 4M3.5 13v4h13v-4",
  download: "M10 3v10M6 9l4 4 4-4M3.5 13v4h13v-4",
  trash: "M3 5.5h14M7.5 5.5V3h5v2.5M5 5.5L6 17h8l1-11.5",
  rename: "M3 17l1-4L13.5 3.5l3 3L7 16z",
  add: "M10 4v12M4 10h12",
  search: "M8.5 3a5.5 5.5 0 100 11 5.5 5.5 0 000-11zM12.5 12.5L17 17",
  close: "M5 5l10 10M15 5L5 15",
  more: "M4.5 10h.3M10 10h.3M15.5 10h.3",
  theme: "M16.5 12A7 7 0 018 3.5a7 7 0 108.5 8.5z",
  leave: "M8 3H4v14h4M8.5 10H17M14 7l3 3-3 3",
};

export const Icon = ({ name }) =>
  html`<svg class="icon" viewBox="0 0 20 20" aria-hidden="true"><path d=${PATHS[name]} /></svg>`;
