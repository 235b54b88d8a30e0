// The frame around every view: navigation, the user, the health, and the state of the connection.

import { Uploads } from "../files/uploads.js";
import { cluster, node, startPolling } from "../lib/cluster.js";
import { clock } from "../lib/format.js";
import { signOut } from "../lib/session.js";
import { toggleTheme } from "../lib/theme.js";
import { html, useEffect, useRef, useStore } from "../lib/ui.js";
import { Message } from "./dialog.js";
import { HEALTH } from "./health.js";
import { Icon } from "./icon.js";
import { Badge, Button, IconButton, Name, Notice, Prose } from "./widgets.js";

function Connection() {
  const { problem } = useStore(node);
  const { status, time, isStale, error } = useStore(cluster);
  const age = status && isStale ? ` The figures are from ${clock(time)}.` : "";
  if (problem?.status === 0) {
    return html`<${Notice} tone="critical" title="This node does not respond.">
      The console keeps trying ${location.host}. Other nodes may still run, and serve the same
      console.${age}
    <//>`;
  } else if (problem) {
    return html`<${Notice} tone="critical" title="This node cannot serve requests.">
      <${Prose} of=${problem.message} />. The console keeps trying.${age}
    <//>`;
  }
  return (
    isStale &&
    html`<${Notice} tone="warning" title="Waiting for the status.">
    ${error && html`<${Prose} of=${error.message} />.`}${age}
  <//>`
  );
}

function Health({ title }) {
  const { status, isStale } = useStore(cluster);
  const { tone, label } = (!isStale && HEALTH[status?.health]) || { label: "Health unknown" };
  useEffect(() => {
    document.title = `${tone === "good" || !status ? "" : `${label} · `}${title} · dfs`;
  });
  return html`<a href="#/overview" role="status" aria-label="Health">
    <${Badge} tone=${tone}>${label}<//>
  </a>`;
}

function role({ admin, key }) {
  return key.read_only ? "Read-only key" : admin ? "Administrator" : "User";
}

export function Shell({ me, titles, title, children }) {
  const main = useRef();
  useEffect(() => startPolling(me), []);
  useEffect(() => {
    document.title = `${title} · dfs`;
    main.current.scrollTo(0, 0);
    const link = document.querySelector("nav [aria-current=page]");
    link.parentNode.scrollLeft = link.offsetLeft - (innerWidth - link.offsetWidth) / 2;
  }, [title]);
  const link = (it) => html`<a href="#/${it.toLowerCase()}" aria-current=${it === title && "page"}>
    <${Icon} name=${it.toLowerCase()} />${it}
  </a>`;
  return html`<div class="shell">
    <${Button} kind="skip" onClick=${() => main.current.focus()}>Skip to the content<//>
    <div class="brand">
      <img src="console/logo.svg" alt="" /><p><strong>dfs</strong><small>${location.host}</small></p>
    </div>
    <nav aria-label="Views">${titles.map(link)}</nav>
    <div class="account">
      <p><strong><${Name} of=${me.user} /></strong><small>${role(me)}</small></p>
      <${IconButton} icon="theme" label="Switch between light and dark" onClick=${toggleTheme} />
      <${IconButton} icon="leave" label="Sign out" onClick=${signOut} />
    </div>
    <main ref=${main} tabindex="-1">
      <header><h1>${title}</h1>${me.isOperator && html`<${Health} title=${title} />`}</header>
      <${Connection} />
      ${children}
    </main>
    <div class="corner"><${Message} /><${Uploads} /></div>
  </div>`;
}
