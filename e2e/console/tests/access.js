// Who may do what: signing in and out, viewers, tenants, and the pages of other sites.
// Sign-in is by link and by token, and access is also revoked.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { becomes, FRAMEWORK, startFixture, task } from "../fixture.js";
import { button, go, heading, link, open, region, shows, signInWithToken } from "../locators.js";

const { cluster, pageTest, adminTest } = await startFixture();

const unplaceable = { resources: { cpus: "1000", mem: "16Mi" } };
await cluster.apply(...FRAMEWORK, task("internal", "true", unplaceable));

pageTest(
  "the link of `stoa up` signs in once, and scripts cannot read the cookie",
  async (page) => {
    await page.goto(cluster.link);
    await shows(region(page, "Replicas"), "Leader");
    assert.doesNotMatch(page.url(), /code=/);
    const cookies = await page.context().cookies();
    const flags = cookies.map(({ httpOnly, sameSite }) => ({ httpOnly, sameSite }));
    assert.deepEqual(flags, [{ httpOnly: true, sameSite: "Strict" }]);
    await page.reload();
    await shows(region(page, "Replicas"), "Leader");

    await page.context().clearCookies();
    await page.goto("about:blank");
    await page.goto(cluster.link);
    await shows(page.getByRole("alert"), /link/);
    await page.getByLabel("Token").waitFor();
  },
);

adminTest("signing out ends the sessions of every tab and every link", async (page) => {
  const sessionName = () =>
    page.evaluate(() => localStorage.getItem("stoa-session-key")?.split(".")[0] ?? "");
  const first = await sessionName();
  const other = await page.context().newPage();
  await other.goto(await cluster.newLink());
  await heading(other, "Overview").waitFor();
  await becomes(async () => ["", first].includes(await sessionName()), false);
  const second = await sessionName();

  // The first tab builds its page again for the new session.
  await page.reload();
  await button(page, /^Account/).click();
  await button(page, "Sign out").click();
  for (const tab of [page, other]) await heading(tab, "Sign in to Stoa").waitFor();
  assert.doesNotMatch(await cluster.stoa(["console", "--list"]), new RegExp(`${first}|${second}`));
});

adminTest("revoking a session signs an idle page out", async (page) => {
  await shows(region(page, "Replicas"), "Leader");
  const key = await page.evaluate(() => localStorage.getItem("stoa-session-key") ?? "");
  await cluster.stoa(["auth", "revoke", "--session", key.split(".")[0]]);
  await heading(page, "Sign in to Stoa").waitFor();
  await shows(page.getByRole("alert"), "session has ended");
});

adminTest("a page has more streams than HTTP/1.1 has connections", async (page) => {
  const received = await page.evaluate(async (module) => {
    const { stream } = await import(module);
    const { signal } = new AbortController();
    const watch = () =>
      new Promise((...ends) => stream("/api/v1/namespaces?watch=true", signal, ...ends));
    return (await Promise.all(Array.from({ length: 8 }, watch))).map(({ type }) => type);
  }, "/console/api.js");
  assert.deepEqual(received, Array(8).fill("ADDED"));
  await open(page, "#/tasks", "internal");
});

pageTest("a viewer signs in with a token, and is refused with the reason", async (page) => {
  await signInWithToken(page, `${cluster.url}#/tasks/default/internal`, "not-a-token");
  await page.getByRole("alert").waitFor();
  await page.getByLabel("Token").fill(await cluster.newToken("viewer", "view"));
  await page.keyboard.press("Enter");
  await shows(region(page, "Why"), "can never start");

  // No link leads to these pages, but a colleague may share their URLs.
  await go(page, "#/apply");
  await page.getByLabel("Manifests").fill(JSON.stringify(task("by-viewer", "true")));
  await button(page, "Dry run").click();
  await shows(region(page, "Dry run"), /viewer.*cannot (create|patch)/);

  await go(page, "#/secrets");
  await shows(page.getByRole("alert"), /viewer.*cannot (list|watch)/);

  await cluster.stoa(["auth", "revoke", "--user", "system:serviceaccount:default:viewer"]);
  await go(page, "#/tasks");
  await heading(page, "Sign in to Stoa").waitFor();
});

pageTest("a tenant's schedule has other tenants' work without its names", async (page) => {
  const metadata = { name: "batch", namespace: "lab" };
  await cluster.apply(
    { apiVersion: "v1", kind: "Namespace", metadata: { name: "lab" } },
    { ...FRAMEWORK[1], metadata },
    { ...task("mine", "exec sleep 1000"), metadata: { ...metadata, name: "mine" } },
    task("neighbour", "exec sleep 1000"),
  );
  await signInWithToken(page, cluster.url, await cluster.newToken("member", "admin", "lab"));
  await heading(page, "Overview").waitFor();
  await open(page, "#/schedule", "Other tenants");
  await button(page, /^a1/).click();
  const work = page.getByRole("table", { name: "Work on a1" });
  await link(work, "task/mine").waitFor();
  await shows(work, /Other tenants\s*Running\s*0.1 cores/);
  assert.doesNotMatch(await page.getByRole("main").innerHTML(), /neighbour/);
});

pageTest("a tenant sees its own namespace only", async (page) => {
  await cluster.stoa(["create", "tenant", "team-a", "--user", "jane"]);
  const own = task("own", "true", { ...unplaceable, framework: "missing" });
  await cluster.apply({ ...own, metadata: { name: "own", namespace: "team-a" } });
  await signInWithToken(page, cluster.url, await cluster.newToken("member", "admin", "team-a"));

  await link(region(page, "Waiting tasks"), "own").waitFor();
  assert.equal(await region(page, /^(Agents|Pools|Replicas)$/).count(), 0);
  assert.doesNotMatch(await page.getByRole("main").innerText(), /internal|batch|a1/);
  const namespaces = page.getByRole("combobox", { name: "Namespace" }).getByRole("option");
  assert.deepEqual(await namespaces.allTextContents(), ["team-a"]);

  await open(page, "#/schedule", "task/own");
  assert.doesNotMatch(await page.getByRole("main").innerText(), /internal|batch|a1/);

  await open(page, "#/tasks", "1–1 of 1");
  await link(page, "own").waitFor();
  for (const foreign of ["#/tasks?namespace=default", "#/tasks/default/internal", "#/agents"]) {
    await open(page, "#/kinds", "All kinds");
    await go(page, foreign);
    await shows(page.getByRole("alert"), /member.*cannot/);
  }
  await open(page, "#/?namespace=default", "Overview");
  await page.getByText("Nothing to show").waitFor();
  assert.equal(await page.getByRole("main").getByRole("region").count(), 0);
});

pageTest("a button that has outlived its permission gives the reason", async (page) => {
  const token = await cluster.newToken("former", "edit", "default");
  await page.clock.setFixedTime(Date.now());
  await signInWithToken(page, `${cluster.url}#/tasks/default/internal`, token);
  await button(page, "Delete").waitFor();
  await cluster.stoa(["delete", "rolebinding/former"]);
  await button(page, "Delete").click();
  const dialog = page.getByRole("dialog");
  await shows(dialog.getByRole("alert"), /cannot delete tasks/);
  assert.ok(await button(dialog, "Delete").isDisabled());
});

adminTest("a user who may list but not watch gets a list that is not live", async (page) => {
  const apiVersion = "rbac.authorization.k8s.io/v1";
  const rules = [{ apiGroups: ["stoa.dev"], resources: ["tasks"], verbs: ["list"] }];
  await cluster.apply({ apiVersion, kind: "ClusterRole", metadata: { name: "lister" }, rules });
  await open(page, "#/clusterroles/lister", "resources: [tasks], verbs: [list]");
  const token = await cluster.newToken("lister", "lister");
  await signInWithToken(page, `${cluster.url}#/login`, `Bearer ${token}`);
  await heading(page, "Overview").waitFor();
  await open(page, "#/tasks", /This list is not live: .*cannot watch.*internal/);
});

adminTest("another site's page can neither read, write nor frame the console", async (page) => {
  const site = createServer((_, response) => response.end()).listen(0, "127.0.0.1");
  site.unref();
  await once(site, "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (site.address());
  const configMaps = new URL("/api/v1/namespaces/default/configmaps", cluster.url).href;
  const key = await page.evaluate(() => localStorage.getItem("stoa-session-key") ?? "");
  assert.equal(await page.evaluate(openSocket, [configMaps, key]), "own");
  // Cookies do not separate ports, so the browser sends the session's along from the first host.
  for (const host of ["127.0.0.1", "localhost"]) {
    const other = await page.context().newPage();
    await other.goto(`http://${host}:${port}/`);
    const outcomes = await other.evaluate(sendRequests, configMaps);
    assert.deepEqual(outcomes, { read: "refused", write: "refused", watch: "refused" });
    assert.equal(await other.evaluate(openSocket, [configMaps, key]), "refused");
    await other.evaluate(addFrame, cluster.url);
    await becomes(async () => other.frames()[1].url(), "chrome-error://chromewebdata/");
    await other.close();
  }
  assert.doesNotMatch(await cluster.stoa(["get", "configmaps"]), /foreign/);
  await open(page, "#/tasks", "internal");
});

/**
 * Runs in the other site's page.
 * @param {string} url of a list of ConfigMaps
 */
async function sendRequests(url) {
  const body = JSON.stringify({
    apiVersion: "v1",
    kind: "ConfigMap",
    metadata: { name: "foreign" },
  });
  const post = { method: "POST", body };
  /** @param {RequestInit} init */
  const send = (init) =>
    fetch(url, { ...init, credentials: "include" }).then(
      () => "accepted",
      () => "refused",
    );
  // The browser sends these without a preflight, as it does a form. Only their effect would show.
  await send({ ...post, mode: "no-cors" });
  await send({ ...post, mode: "no-cors", body: new Blob([body]) });
  const watch = await new Promise((resolve) => {
    const socket = new WebSocket(`${url.replace("http", "ws")}?watch=true`, "binary.k8s.io");
    socket.onclose = () => resolve("refused");
    socket.onmessage = async ({ data }) =>
      resolve((await new Response(data).text()) === "200" ? "accepted" : "refused");
  });
  const write = await send({ ...post, headers: { "content-type": "application/json" } });
  return { read: await send({}), write, watch };
}

/**
 * Opens a WebSocket with the session's key as the terminal does. Returns the accepted subprotocol.
 * @param {string[]} options the URL of a list, and the key
 */
function openSocket([url, key]) {
  const protocols = [`stoa-session-key.${key}`, "own"];
  const socket = new WebSocket(`${url.replace("http", "ws")}?watch=true`, protocols);
  return new Promise((resolve) => {
    socket.onopen = () => resolve(socket.protocol);
    socket.onclose = () => resolve("refused");
  });
}

/** @param {string} src */
function addFrame(src) {
  const frame = Object.assign(document.createElement("iframe"), { src });
  document.body.append(frame);
  return new Promise((resolve) => frame.addEventListener("load", () => resolve(null)));
}
