// An OpenID Connect provider for the tests: oidc-provider, with three more URLs through which a test
// controls it. Arguments: its port, and the redirect URI of the client `dfs`.

import { generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";

const { default: Provider } = await import(`${process.env.OIDC_MODULES}/oidc-provider/lib/index.js`);
const { createMemoryAdapter } = await import(`${process.env.OIDC_MODULES}/oidc-provider/lib/adapters/memory_adapter.js`);
// The grants outlast a change of the key.
const adapter = createMemoryAdapter();
const [port, redirectUri] = process.argv.slice(2);
const issuer = `http://127.0.0.1:${port}`;
const state = { accounts: {}, hangs: false };
let key, serve;

function rotateKey() {
  key = { kid: randomUUID(), ...generateKeyPairSync("rsa", { modulusLength: 2048 }) };
  serve = new Provider(issuer, {
    jwks: { keys: [{ ...key.privateKey.export({ format: "jwk" }), kid: key.kid }] },
    adapter,
    cookies: { keys: ["test"] },
    clients: [
      {
        client_id: "dfs",
        token_endpoint_auth_method: "none",
        grant_types: ["authorization_code", "refresh_token", "urn:ietf:params:oauth:grant-type:device_code"],
        redirect_uris: [redirectUri],
      },
    ],
    features: { deviceFlow: { enabled: true } },
    claims: { profile: ["preferred_username", "groups"] },
    findAccount: (_, sub) => state.accounts[sub] && { accountId: sub, claims: () => ({ sub, ...state.accounts[sub] }) },
  }).callback();
}

function mint({ claims, header }) {
  const encode = (it) => Buffer.from(JSON.stringify(it)).toString("base64url");
  const text = `${encode({ alg: "RS256", kid: key.kid, ...header })}.${encode(claims)}`;
  return `${text}.${sign("sha256", Buffer.from(text), key.privateKey).toString("base64url")}`;
}

const CONTROLS = { "/test/set": (it) => void Object.assign(state, it), "/test/rotate": rotateKey, "/test/mint": mint };

rotateKey();
createServer(async (request, response) => {
  const control = CONTROLS[request.url];
  if (control) response.end(control(await json(request)));
  else if (!state.hangs) serve(request, response);
}).listen(port, "127.0.0.1");
