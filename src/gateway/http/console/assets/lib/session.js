// The signed-in key. It is kept in sessionStorage, so it belongs to this origin and this tab.

import { auth, request, url } from "./api.js";
import { Store } from "./ui.js";

const STORED = "dfs.token";
const TIMEOUT_MS = 15_000;

/** `me` is the response of `whoami`; `notice` says why the user has to sign in again. */
export const session = new Store({ me: null, isResuming: false, notice: null });

export async function signIn(token) {
  const me = await request("GET", url("whoami"), { token, timeoutMs: TIMEOUT_MS });
  auth.token = token;
  sessionStorage.setItem(STORED, token);
  const isOperator = me.admin && me.key.prefix === "/";
  const mayWrite = !me.key.read_only;
  const mayConfigure = me.key.actions.includes("settings");
  const mayAdminister = isOperator && mayConfigure;
  session.set({ me: { ...me, isOperator, mayWrite, mayConfigure, mayAdminister }, notice: null });
}

/** Loads the page again, so that nothing of this user stays in memory. */
export function signOut() {
  sessionStorage.removeItem(STORED);
  location.replace(location.pathname);
}

auth.onRejected = () => {
  sessionStorage.setItem(STORED, "");
  location.reload();
};

/** Continues the session of this tab after a reload. An empty token marks a rejected one. */
export async function resume() {
  const token = sessionStorage.getItem(STORED);
  if (token === null) return;
  session.set({ isResuming: true });
  try {
    if (token) await signIn(token);
  } catch (error) {
    if (error.status !== 401) session.set({ notice: `Cannot sign in: ${error.message}.` });
  }
  if (!session.state.me && !session.state.notice) {
    sessionStorage.removeItem(STORED);
    session.set({ notice: "Your access key was removed or has expired. Sign in with another." });
  }
  session.set({ isResuming: false });
}
