// Runs oidc-provider, and plays the user's browser for `rswarm auth login` with each flow.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { createInterface } from "node:readline";
import Provider from "oidc-provider";

const { BINARY, CA_HASH, NODE_EXTRA_CA_CERTS, SECRET, TLS_KEY } = process.env;
const provider = new Provider("https://127.0.0.1:5556", {
  clients: [{
    client_id: "rswarm",
    client_secret: SECRET,
    application_type: "native",
    redirect_uris: ["http://127.0.0.1/callback"],
    grant_types: ["authorization_code", "urn:ietf:params:oauth:grant-type:device_code"],
  }],
  claims: { email: ["email"], groups: ["groups"] },
  features: { deviceFlow: { enabled: true } },
  pkce: { required: () => true },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, email: "ann@id.test", groups: ["dev"] }) }),
});
const server = createServer({ key: TLS_KEY, cert: readFileSync(NODE_EXTRA_CA_CERTS) }, provider.callback());
await once(server.listen(5556, "127.0.0.1"), "listening");

// Follows redirects and submits forms until a page has neither.
async function browse(url) {
  const cookies = new Map();
  for (let step = 0, body; step < 20; step++) {
    const headers = { cookie: [...cookies.values()].join("; ") };
    const response = await fetch(url, { method: body ? "POST" : "GET", body, headers, redirect: "manual" });
    for (const cookie of response.headers.getSetCookie()) cookies.set(cookie.split("=")[0], cookie.split(";")[0]);
    const page = await response.text();
    const action = page.match(/<form[^>]* action="(.*?)"/)?.[1];
    const next = action ?? response.headers.get("location");
    if (!next) return;
    const hidden = [...page.matchAll(/type="hidden" name="(.*?)" value="(.*?)"/g)].map((match) => match.slice(1));
    body = action && new URLSearchParams([...hidden, ["login", "ann"], ["password", "any"]]);
    url = new URL(next, url);
  }
}

for (const flow of ["--oidc", "--device"]) {
  const args = ["auth", "login", "127.0.0.1", flow, "--no-open", "--ca-hash", CA_HASH];
  const login = spawn(BINARY, args, { stdio: ["ignore", "inherit", "pipe"], timeout: 30_000 });
  process.on("exit", () => login.kill());
  for await (const line of createInterface(login.stderr)) {
    console.error(line);
    if (line.startsWith("https://")) await browse(line);
  }
}
process.exit();
