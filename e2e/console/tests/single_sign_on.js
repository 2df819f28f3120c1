// Signing in at a real OpenID Connect provider, under a name that has the company's certificate.
// It also covers the end of a session, and of its terminal.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after } from "node:test";
import { becomes, FRAMEWORK, podSpec, startFixtureWith, task } from "../fixture.js";
import { button, go, heading, link, open, shows } from "../locators.js";
import { browserFlags, signInAtProvider, startProvider } from "../oidc_provider.js";

const SECRET = "a secret+with/odd:characters";

const dir = mkdtempSync(join(tmpdir(), "stoa-oidc-"));
const [certFile, keyFile, secretFile] = ["crt", "key", "secret"].map((name) => join(dir, name));
execFileSync(
  "openssl",
  `req -x509 -newkey rsa:2048 -nodes -subj /CN=company -out ${certFile} -keyout ${keyFile}
   -addext subjectAltName=DNS:*.example.com,IP:127.0.0.1 -addext basicConstraints=CA:FALSE`.split(
    /\s+/,
  ),
  { stdio: "pipe" },
);
writeFileSync(secretFile, `${SECRET}\r\n`);
const tls = { cert: readFileSync(certFile), key: readFileSync(keyFile) };

const consoleUrl = () => `https://stoa.example.com:${new URL(cluster.server).port}/console/`;
const provider = await startProvider({
  tls,
  host: "127.0.0.1",
  port: 0,
  redirectUri: consoleUrl,
  secret: SECRET,
});
after(() => {
  provider.stop();
  rmSync(dir, { recursive: true });
});

Object.assign(process.env, {
  STOA_OIDC_ISSUER_URL: provider.issuer,
  STOA_OIDC_CLIENT_ID: "stoa",
  STOA_OIDC_CLIENT_SECRET_FILE: secretFile,
  STOA_OIDC_CA_FILE: certFile,
  STOA_OIDC_USERNAME_CLAIM: "email",
  STOA_OIDC_GROUPS_CLAIM: "groups",
  STOA_TLS_CERT_FILE: certFile,
  STOA_TLS_PRIVATE_KEY_FILE: keyFile,
});
const { cluster, pageTest } = await startFixtureWith(browserFlags(tls.cert, "127.0.0.1"), []);
await cluster.apply(...FRAMEWORK, task("first", "true"), {
  apiVersion: "rbac.authorization.k8s.io/v1",
  kind: "ClusterRoleBinding",
  metadata: { name: "developers" },
  roleRef: { kind: "ClusterRole", name: "view" },
  subjects: [{ kind: "Group", name: "developers" }],
});

/**
 * Returns the status codes of several requests that the page sends at once.
 * @param {import("playwright-core").Page} page
 */
function statusCodes(page) {
  return page.evaluate(async () => {
    const headers = { "stoa-session-key": localStorage.getItem("stoa-session-key") ?? "" };
    const send = async () => (await fetch("/console/session", { headers })).status;
    return [...new Set(await Promise.all(Array.from({ length: 8 }, send)))];
  });
}

/** @param {string} user */
async function sessionCount(user) {
  const lines = (await cluster.stoa(["console", "--list"])).split("\n");
  return lines.filter((line) => line.includes(`${user}@example.com`)).length;
}

/**
 * Runs `stoa console` with a token.
 * @param {string} token
 */
function linkOf(token) {
  const file = join(dir, "kubeconfig");
  const server = { server: cluster.server, "insecure-skip-tls-verify": true };
  const config = {
    "current-context": "own",
    contexts: [{ name: "own", context: { cluster: "own", user: "own" } }],
    clusters: [{ name: "own", cluster: server }],
    users: [{ name: "own", user: { token } }],
  };
  writeFileSync(file, JSON.stringify(config), { mode: 0o600 });
  return cluster.stoa(["console", "--no-open", "--kubeconfig", file]);
}

/** @type {(page: import("playwright-core").Page, line: string, output: string) => Promise<void>} */
async function type(page, line, output) {
  await page.keyboard.insertText(line);
  await page.keyboard.press("Enter");
  await shows(page.getByRole("group", { name: "Terminal" }), output);
}

// This is the first test, because a server remembers a provider that has once responded.
pageTest("the sign-in page offers a provider that was down when it opened", async (page) => {
  provider.state.isDown = true;
  try {
    await page.goto(consoleUrl());
    await shows(page.getByRole("alert"), "cannot reach the OIDC provider");
  } finally {
    provider.state.isDown = false;
  }
  await button(page, /^Sign in with /).waitFor();
  assert.equal(await page.getByRole("alert").count(), 0);
});

pageTest("a user returns to her page, and stays until the provider drops her", async (page) => {
  provider.accounts.set("ann", { tokenSeconds: 10 });
  await page.goto(`${consoleUrl()}#/tasks`);
  await signInAtProvider(page, "ann");
  await link(page, "first").waitFor();
  assert.equal(page.url(), `${consoleUrl()}#/tasks`);
  assert.equal(await sessionCount("ann"), 1);
  const stored = await page.evaluate(() => JSON.stringify([localStorage, sessionStorage]));
  assert.doesNotMatch(stored, /eyJ|verifier/);

  // The first token has ended by the third renewal.
  const seen = new Set();
  await becomes(async () => {
    for (const code of await statusCodes(page)) seen.add(code);
    return provider.state.refreshes >= 3;
  }, true);
  assert.deepEqual([...seen], [200]);
  await cluster.apply(task("second", "true"));
  await link(page, "second").waitFor();

  provider.accounts.set("ann", { isRemoved: true });
  await heading(page, "Sign in to Stoa").waitFor();
  await page.getByRole("alert").waitFor();
});

pageTest("a user with 200 groups signs in, and signing out revokes her token", async (page) => {
  const groups = Array.from(
    { length: 199 },
    () => `CN=${crypto.randomUUID()},OU=Groups,DC=example`,
  );
  provider.accounts.set("eve", { groups });
  await page.goto(`${consoleUrl()}#/tasks`);
  await signInAtProvider(page, "eve");
  await link(page, "first").waitFor();

  // The provider has one grant for both sign-ins, and would revoke both tokens at once.
  await go(page, "#/login");
  await button(page, /^Sign in with /).click();
  await button(page, "Continue").click();
  await button(page, /^Account/).click();
  assert.equal(await sessionCount("eve"), 1);
  assert.deepEqual(provider.state.revoked, []);

  await button(page, "Sign out").click();
  await heading(page, "Sign in to Stoa").waitFor();
  await becomes(async () => provider.state.revoked, ["eve"]);
  assert.equal(await sessionCount("eve"), 0);

  await go(page, new URL(await linkOf(provider.state.idToken)).hash);
  await button(page, /^Account.*eve@example\.com/).waitFor();
});

pageTest("a terminal is hung up when its user leaves it, or her session ends", async (page) => {
  await cluster.stoa(["create", "tenant", "lab", "--user", "joe@example.com"]);
  const metadata = { name: "work", namespace: "lab" };
  await cluster.apply({
    apiVersion: "v1",
    kind: "Pod",
    metadata,
    spec: podSpec("exec sleep 3600"),
  });
  await cluster.stoa(["wait", "-n", "lab", "pod/work", "--for=condition=Ready", "--timeout=100s"]);
  const inPod = (/** @type {string} */ script) =>
    cluster.stoa(["exec", "-n", "lab", "work", "--", "sh", "-c", `touch ends; ${script}`]);
  const job = (/** @type {string} */ name) =>
    `sh -c 'trap "echo ${name} >> ends; exit" HUP; echo waits-$?; sleep 3600 & wait'`;
  const terminal = "#/pods/lab/work?tab=terminal";

  await page.goto(consoleUrl() + terminal);
  await signInAtProvider(page, "joe");
  await shows(page.getByRole("status"), "Connected");
  const kept = "echo up-$?; until [ -e go ]; do sleep 0.2; done; echo kept >> ends";
  await type(page, `nohup sh -c '${kept}' > out & until grep up out; do sleep 0.2; done`, "up-0");
  await type(page, job("left"), "waits-0");
  await link(page, "Logs").click();
  await becomes(() => inPod("cat ends"), "left");
  await becomes(() => inPod("touch go; cat ends"), "left\nkept");

  await open(page, terminal, "Connected");
  await page.getByLabel("Command").fill(job("revoked").slice(0, -1));
  await button(page, "Start again").click();
  await shows(page.getByRole("main"), "has a ' that is not closed");
  await page.getByLabel("Command").fill(job("revoked"));
  await button(page, "Start again").click();
  await shows(page.getByRole("group", { name: "Terminal" }), "waits-0");
  await cluster.stoa(["auth", "revoke", "--user", "joe@example.com"]);
  await heading(page, "Sign in to Stoa").waitFor();
  await becomes(() => inPod("tail -1 ends"), "revoked");
});

pageTest("a response that this tab has not asked for signs nobody in", async (page) => {
  await page.goto(`${consoleUrl()}?code=stolen&state=other&error_description=Call+this+number`);
  await shows(page.getByRole("alert"), "did not begin in this tab");
  assert.doesNotMatch(page.url(), /code=/);
});

pageTest("a refusal of the provider is shown, and so is a wrong code", async (page) => {
  await page.goto(consoleUrl());
  await page.getByRole("button", { name: /^Sign in with / }).click();
  await link(page, "[ Cancel ]").click();
  await shows(page.getByRole("alert"), /provider has refused.*aborted/);

  await page.route("**/console/session", (route) => {
    const { oidc } = route.request().postDataJSON();
    return route.continue({ postData: { oidc: { ...oidc, verifier: "x".repeat(43) } } });
  });
  await signInAtProvider(page, "bob");
  await shows(page.getByRole("alert"), "provider gives no token");
});
