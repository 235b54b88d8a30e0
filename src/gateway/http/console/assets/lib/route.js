// The part of the URL after `#`: `/VIEW`, or `/files/PATH`.

import { encodePath } from "./api.js";
import { Store } from "./ui.js";

function parse() {
  try {
    const [, view, ...names] = location.hash.split("/").map(decodeURIComponent);
    const path = `/${names.filter(Boolean).join("/")}`;
    // The browser would resolve `..` in the URL of a request, and so change its resource.
    return { view, path: names.length && !/\/\.\.?(\/|$)/.test(path) ? path : null };
  } catch {
    return { view: null, path: null };
  }
}

export const route = new Store(parse());

addEventListener("hashchange", () => route.set(parse()));

export const filesLink = (path) => `#/files${encodePath(path)}`;

export const policyLink = (path) => `#/policies${encodePath(path)}`;
