// Requests to the HTTP API of the node that has served the page. URLs are relative, so the console
// also works below a path of a proxy.

/** Longer than the node waits for the cluster, so that its own error arrives first. */
const TIMEOUT_MS = 60_000;

/** `token` is `ACCESS_KEY:SECRET_KEY`. `onRejected` is called if the node no longer accepts it. */
export const auth = { token: null, onRejected() {} };

/** A problem document of the API. `status` is 0 if the node did not respond. */
export class ApiError extends Error {
  constructor(status, problem) {
    super(problem?.message ?? (status ? `HTTP status ${status}` : "the node does not respond"));
    this.status = status;
    this.path = problem?.path;
    this.hint = problem?.hint;
    this.mayHaveHappened = problem?.may_have_happened;
    this.isTransient = [0, 429, 502, 503, 504].includes(status);
  }
}

export const encodePath = (path) => path.split("/").map(encodeURIComponent).join("/");

export const join = (directory, name) => `${directory === "/" ? "" : directory}/${name}`;

export const parentOf = (path) => path.slice(0, path.lastIndexOf("/")) || "/";

export const nameOf = (path) => path.slice(path.lastIndexOf("/") + 1);

/** Returns the directories from `top` down to `path`. */
export const pathsTo = (path, top) =>
  path === top || path === "/" ? [path] : [...pathsTo(parentOf(path), top), path];

/** Returns NAME and the live path for `DIR/.snap[/NAME/…]`, or null for any other path. */
export function snapshotOf(path) {
  const parts = path.match(/^(.*?)\/\.snap(?:\/([^/]+)(.*))?$/s);
  return parts && { name: parts[2], live: parts[1] + (parts[3] ?? "") || "/" };
}

/** Returns the URL of a resource, such as `url("dirs", "/a", { limit: 5 })`. */
export function url(resource, path = "", query = {}) {
  const given = new URLSearchParams(Object.entries(query).filter(([, value]) => value != null));
  return `v1/${resource}${encodePath(path)}${given.size ? `?${given}` : ""}`;
}

function failure(status, text, token) {
  if (status === 401 && token === auth.token) auth.onRejected();
  try {
    return new ApiError(status, JSON.parse(text));
  } catch {
    return new ApiError(status);
  }
}

/** Returns what `read` makes of a successful response. `timeoutMs: 0` waits for ever. */
export async function request(method, target, options = {}) {
  const { json, headers, signal, timeoutMs = TIMEOUT_MS, token = auth.token } = options;
  const { read = (response) => (response.status === 204 ? null : response.json()) } = options;
  const signals = [signal, timeoutMs && AbortSignal.timeout(timeoutMs)].filter(Boolean);
  try {
    const response = await fetch(target, {
      method,
      headers: { Authorization: `Bearer ${token}`, ...headers },
      body: json && JSON.stringify(json),
      signal: AbortSignal.any(signals),
    });
    if (!response.ok) throw failure(response.status, await response.text(), token);
    return await read(response);
  } catch (error) {
    if (error instanceof ApiError) throw error;
    throw new ApiError(0, { may_have_happened: method !== "GET" });
  }
}

export const get = (target, signal) => request("GET", target, { signal });

/** Sends a file. Only XMLHttpRequest reports the progress of a body. */
export function putFile(path, file, { headers, signal, onProgress }) {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const [xhr, token] = [new XMLHttpRequest(), auth.token];
    xhr.open("PUT", url("files", path));
    for (const header of Object.entries({ Authorization: `Bearer ${token}`, ...headers })) {
      xhr.setRequestHeader(...header);
    }
    xhr.upload.onprogress = (event) => onProgress(event.loaded);
    xhr.onloadend = () =>
      [200, 201].includes(xhr.status)
        ? resolve()
        : reject(failure(xhr.status, xhr.response, token));
    signal.onabort = () => xhr.abort();
    xhr.send(file);
  });
}

/** Lets the browser download a version, through a link that does not contain the secret. */
export async function download(path, version) {
  const link = await request("POST", url("links", path, { version }));
  Object.assign(document.createElement("a"), { href: `.${link.url}`, download: "" }).click();
}

/** Calls `onEvent(name, data)` for each event of a directory, until the stream ends. */
export function watch(path, signal, onEvent) {
  async function read(response) {
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = "", part; !(part = await reader.read()).done;) {
      const events = (rest + part.value).split("\n\n");
      rest = events.pop();
      for (const event of events) {
        const lines = event.split("\n");
        const field = (name) =>
          lines
            .find((it) => it.startsWith(name))
            ?.slice(name.length)
            .trim();
        onEvent(field("event:") ?? "change", JSON.parse(field("data:")));
      }
    }
  }
  return request("GET", url("watch", path), { signal, timeoutMs: 0, read });
}
