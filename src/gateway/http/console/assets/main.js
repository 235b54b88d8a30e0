// Shows the sign-in form, or the view that the URL names.

import { Policies } from "./admin/policies.js";
import { Settings } from "./admin/settings.js";
import { Users } from "./admin/users.js";
import { Files } from "./files/view.js";
import { resume, session } from "./lib/session.js";
import { route } from "./lib/route.js";
import { html, render, useStore } from "./lib/ui.js";
import { Shell } from "./parts/shell.js";
import { Backups } from "./views/backups.js";
import { Buckets } from "./views/buckets.js";
import { Events } from "./views/events.js";
import { Keys } from "./views/keys.js";
import { Nodes } from "./views/nodes.js";
import { Overview } from "./views/overview.js";
import { Quotas } from "./views/quotas.js";
import { Repair } from "./views/repair.js";
import { Shards } from "./views/shards.js";
import { SignIn } from "./views/sign-in.js";

const CLUSTER_VIEWS = { Overview, Nodes, Shards, Repair, Events };
const OWN_VIEWS = { Files, Buckets, Policies, Quotas, Backups, Keys };
const ADMIN_VIEWS = { Users, Settings };

function App() {
  const { me, isResuming } = useStore(session);
  const { view, path } = useStore(route);
  if (!me) return isResuming ? null : html`<${SignIn} />`;
  const views = { ...(me.isOperator && CLUSTER_VIEWS), ...OWN_VIEWS, ...(me.mayAdminister && ADMIN_VIEWS) };
  const titles = Object.keys(views);
  const title = titles.find((it) => it.toLowerCase() === view) ?? titles[0];
  return html`<${Shell} me=${me} titles=${titles} title=${title}>
    <${views[title]} me=${me} path=${title.toLowerCase() === view ? path : null} />
  <//>`;
}

resume();
render(html`<${App} />`, document.getElementById("app"));
