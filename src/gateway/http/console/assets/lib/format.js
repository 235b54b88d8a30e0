// Turns figures and names into text. `null` is an unknown figure, and never shown as 0.

const known = (format) => (value) => (value == null ? "unknown" : format(value));

const rounded = (value) => String(value >= 100 ? Math.round(value) : +value.toPrecision(3));

function scaled(value, step, units) {
  let index = 0;
  for (; value >= step && index < units.length - 1; index++) value /= step;
  return rounded(value) + units[index];
}

export const count = known((value) => Math.round(value).toLocaleString("en"));

export const shortCount = known((value) => scaled(value, 1000, ["", "k", "M", "G"]));

export const bytes = known((value) =>
  scaled(value, 1024, [" B", " KiB", " MiB", " GiB", " TiB", " PiB", " EiB"]),
);

export const byteRate = known((value) => `${bytes(value)}/s`);

export const latency = known((us) => scaled(us, 1000, [" µs", " ms", " s"]));

export const duration = known((ms) => {
  const units = Object.entries({ d: 86_400_000, h: 3_600_000, min: 60_000, s: 1000 });
  const [name, size] = units.find(([, size]) => ms >= 2 * size) ?? units.at(-1);
  return `${Math.max(0, Math.round(ms / size))} ${name}`;
});

const UNITS = {
  bytes: { GiB: 2 ** 30, MiB: 2 ** 20, KiB: 1024, B: 1 },
  milliseconds: { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000, ms: 1 },
};

/** Returns a value of a setting as the API accepts it. */
export function exact(value, unit) {
  if (unit === "boolean") return value ? "yes" : "no";
  if (!UNITS[unit] || !value) return String(value ?? "none");
  const [name, size] = Object.entries(UNITS[unit]).find(([, size]) => value % size === 0);
  return value / size + name;
}

const timeFormat = (options) => {
  const format = new Intl.DateTimeFormat("en-GB", options);
  return known((time) => format.format(new Date(time)));
};

export const clock = timeFormat({ timeStyle: "medium" });

export const date = timeFormat({ dateStyle: "medium", timeStyle: "short" });

export const exactDate = timeFormat({ dateStyle: "medium", timeStyle: "medium" });

export const plural = (value, one, many = `${one}s`) =>
  `${count(value)} ${value === 1 ? one : many}`;

export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** Escapes the characters with which a name could hide or reorder a part of itself. */
export const visible = (name) =>
  name.replace(
    /[\p{Cc}\p{Bidi_Control}]/gu,
    (it) => `\\u${it.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );

/** Calls a node of the status as the checks and events do. */
export const nodeName = (node) => visible(node.label ?? `node ${node.node}`);
