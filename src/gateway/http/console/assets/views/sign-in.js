// Asks for an access key, or leads to a provider.

import { request, url } from "../lib/api.js";
import { leaveFor, session, signIn } from "../lib/session.js";
import { html, useLayoutEffect, useRef, useState, useStore } from "../lib/ui.js";
import "../lib/theme.js";
import { Field } from "../parts/dialog.js";
import { Button, Failure, Notice } from "../parts/widgets.js";

const REJECTED = {
  message: "The access key or its secret is wrong, or the key was removed or has expired",
};

export function SignIn() {
  const { notice } = useStore(session);
  const [{ isBusy, error }, setState] = useState({});
  const form = useRef();
  useLayoutEffect(() => form.current.elements.key.focus(), []);
  const [providers, setProviders] = useState([]);
  useLayoutEffect(() => void request("GET", url("sso")).then((it) => setProviders(it.providers), () => {}), []);
  const leave = (name) => leaveFor(name).catch((error) => setState({ error }));
  function submit(event) {
    event.preventDefault();
    const { key, secret } = Object.fromEntries(new FormData(form.current));
    const token = `${key.trim()}:${secret.trim()}`;
    // A header cannot carry other characters.
    if (!/^[ -~]+$/.test(token)) return setState({ error: REJECTED });
    setState({ isBusy: true });
    signIn(token).catch((error) => setState({ error: error.status === 401 ? REJECTED : error }));
  }
  return html`<main class="sign-in">
    <form class="card" ref=${form} onSubmit=${submit}>
      <img src="console/logo.svg" alt="" />
      <div><h1>Sign in to dfs</h1><small>${location.host}</small></div>
      ${notice && !error && html`<${Notice} tone="warning">${notice}<//>`}
      ${providers.map((name) => html`<${Button} type="button" onClick=${() => leave(name)}>Continue with ${name}<//>`)}
      <${Field} label="Access key" name="key" autocomplete="username" required />
      <${Field} label="Secret key" name="secret" type="password" autocomplete="current-password" required />
      <${Failure} error=${error} />
      ${
        !isSecureContext &&
        html`<${Notice} tone="warning" title="This connection is not encrypted.">
        Others on the network can read the secret. Start the node with <code>--tls-cert</code>.
      <//>`
      }
      <${Button} type="submit" kind="primary" aria-busy=${isBusy}>Sign in<//>
    </form>
    <small>No key yet? Run <code>dfs key create</code></small>
  </main>`;
}
