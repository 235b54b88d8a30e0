// The signed-in key. It is kept in sessionStorage, so it belongs to this origin and this tab.

import { auth, request, url } from "./api.js";
import { Store } from "./ui.js";

const STORED = "dfs.token";
const FLOW = "dfs.flow";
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

/** Sends the browser to a provider, which sends it back to this page. */
export async function leaveFor(provider) {
  const redirect_uri = location.origin + location.pathname;
  const { url: target, ...flow } = await request("POST", url("sso/code"), { json: { provider, redirect_uri } });
  sessionStorage.setItem(FLOW, JSON.stringify({ ...flow, redirect_uri, hash: location.hash }));
  location.assign(target);
}

/** Redeems the provider's code. One that this tab has not asked for could sign it in as someone else. */
async function comeBack(query) {
  const { state, hash = "", ...flow } = JSON.parse(sessionStorage.getItem(FLOW)) ?? {};
  sessionStorage.removeItem(FLOW);
  history.replaceState(null, "", location.pathname);
  location.hash = hash;
  if (query.get("state") !== state) throw Error("this tab has not started that sign-in");
  if (!query.has("code")) throw Error(`the provider has refused (${query.get("error")})`);
  const json = { ...flow, code: query.get("code") };
  return (await request("POST", url("sso/code/redeem"), { json, timeoutMs: 2 * TIMEOUT_MS })).token;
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
  const query = new URLSearchParams(location.search);
  if (token === null && !query.has("state")) return;
  session.set({ isResuming: true });
  try {
    if (query.has("state")) await signIn(await comeBack(query));
    else if (token) await signIn(token);
  } catch (error) {
    if (error.status !== 401) session.set({ notice: `Cannot sign in: ${error.message}.` });
  }
  if (!session.state.me && !session.state.notice) {
    sessionStorage.removeItem(STORED);
    session.set({ notice: "Your access key or session was removed or has expired. Sign in again." });
  }
  session.set({ isResuming: false });
}
