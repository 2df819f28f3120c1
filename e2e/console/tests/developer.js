// What a developer sees: her applications, their problems and their pages. And that nothing moves
// under her pointer.

import assert from "node:assert/strict";
import { becomes, deployment, podSpec, startFixture } from "../fixture.js";
import {
  download,
  go,
  heading,
  link,
  open,
  region,
  row,
  shows,
  signInWithToken,
} from "../locators.js";

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {import("playwright-core").Locator} Locator */

const { cluster, pageTest, adminTest } = await startFixture();

const web = podSpec("exec sleep 1000");
Object.assign(web.containers[0], {
  ports: [{ name: "http", containerPort: 8080 }],
  resources: { requests: { cpu: "100m", memory: "32Mi" }, limits: { memory: "64Mi" } },
  env: [
    { name: "GREETING", value: "<img src=x>" },
    { name: "PASSWORD", valueFrom: { secretKeyRef: { name: "db", key: "password" } } },
  ],
  livenessProbe: { httpGet: { port: "http", path: "/live" }, initialDelaySeconds: 3600 },
  volumeMounts: [{ name: "files", mountPath: "files" }],
});
const volumes = [{ name: "files", persistentVolumeClaim: { claimName: "data" } }];
const backend = { service: { name: "front", port: { number: 80 } } };
const paths = [{ path: "/", pathType: "Prefix", backend }];

await cluster.stoa(["create", "tenant", "shop", "--user", "ann"]);
await applyInShop(
  { ...object("Secret", "db"), stringData: { password: "hunter2" } },
  object("PersistentVolumeClaim", "data", {
    accessModes: ["ReadWriteOnce"],
    resources: { requests: { storage: "64Mi" } },
  }),
  deployment("web", 1, { ...web, volumes }),
  deployment("quits", 1, podSpec("echo Error: not the cause")),
  object("Service", "front", {
    selector: { app: "web" },
    ports: [{ port: 80, targetPort: "http" }],
  }),
  {
    ...object("Ingress", "public", { rules: [{ host: "shop.localhost", http: { paths } }] }),
    apiVersion: "networking.k8s.io/v1",
  },
);

tenantTest("the overview has her applications, and nothing that she may not read", async (page) => {
  await shows(row(page, "web"), /Healthy1 of 1 readyDeployment.*shop.localhost.*front:80/);
  await shows(row(page, "quits"), /Failing.*–$/);
  await showsOnlyHerPanels(page);
  await page.getByText("What was not checked").click();
  await shows(region(page, "Needs attention").getByRole("listitem"), "no permission");
});

pageTest("so does the overview of the role `edit` in all namespaces", async (page) => {
  await signInWithToken(page, cluster.url, await cluster.newToken("editor", "edit"));
  await shows(row(page, "shop/web"), "1 of 1 ready");
  await showsOnlyHerPanels(page);
});

adminTest("an administrator sees the applications of a chosen namespace", async (page) => {
  await region(page, "Agents").waitFor();
  assert.equal(await region(page, "Applications").count(), 0);
  await page.getByRole("combobox", { name: "Namespace" }).selectOption("shop");
  await shows(row(page, "web"), /shop.localhost:\d+/);
  await region(page, "Agents").waitFor();
});

tenantTest("a problem shows its cause, and has the log in its explanation", async (page) => {
  const problem = region(page, "Needs attention").locator("li", { hasText: "deployment/quits" });
  await shows(problem.locator("summary"), "restarts it even after a success");
  assert.doesNotMatch(await problem.locator("summary").innerText(), /log:/);
  await problem.locator("summary").click();
  await shows(problem.locator(".why"), "log: Error: not the cause");
});

pageTest("a killed task shows the kill, and a quoted log has no escape codes", async (page) => {
  const log = "log: \x1b[31mERROR\x1b[0m cache is large";
  /** @type {(reason: string, text: string, ...children: object[]) => object} */
  const finding = (reason, text, ...children) => ({
    reason,
    parts: [{ type: "Text", text }],
    children,
  });
  const items = ["MemoryLimit", "CommandFailed"].map((reason) => {
    const details = [finding("TaskState", "it has ended"), finding("Log", log)];
    const why = { summary: reason, finding: finding("Problem", reason, ...details) };
    return { level: "Failing", reason, title: "task/t", cause: log, why };
  });
  await page.route("**/problems?*", (route) =>
    route.fulfill({ json: { items, omitted: 0, unchecked: [] } }),
  );
  await signInAsTenant(page);
  const problems = region(page, "Needs attention");
  await shows(problems.locator("summary"), /MemoryLimit.*it has ended$/);
  await shows(problems.locator("summary"), /CommandFailed.*log: ERROR cache is large$/);
  assert.doesNotMatch((await problems.textContent()) ?? "", /\[\d+m/);
});

tenantTest("a list keeps its rows in place while the pointer is over it", async (page) => {
  await applyInShop(object("ConfigMap", "m"), object("ConfigMap", "n"));
  await open(page, "#/configmaps", "ConfigMaps");
  const names = () => page.locator("tbody a").filter({ hasText: /^.$/ }).allTextContents();
  await staysInPlace(link(page, "n"), async () => {
    await applyInShop(object("ConfigMap", "a"));
    await becomes(names, ["m", "n", "a"]);
    await cluster.stoa(["delete", "configmap/m", "-n", "shop"]);
    await shows(page.locator("tr.stale"), /^m/);
  });
  await heading(page, "ConfigMaps").hover();
  assert.deepEqual(await names(), ["a", "n"]);
});

tenantTest("a longer name does not push a link in another column aside", async (page) => {
  await open(page, "#/pods", "Running");
  const name = "a-name-that-is-longer-than-those-of-the-other-pods";
  await staysInPlace(row(page, /^web-/).getByText("a1", { exact: true }), async () => {
    await applyInShop(object("Pod", name, podSpec("exec sleep 1000")));
    await link(page, name).waitFor();
  });
});

pageTest("a link stays under the pointer while a panel above it changes", async (page) => {
  const why = { finding: { reason: "Problem", parts: [], children: [] } };
  const problem = (/** @type {string} */ title) => ({
    level: "Failing",
    reason: "Error",
    title,
    why: { ...why, summary: title },
  });
  const { promise: isReleased, release } = gate();
  let items = ["a", "b", "c", "d", "e"].map(problem);
  await page.route("**/problems?*", async (route) => {
    await isReleased;
    await route.fulfill({ json: { items, omitted: 0, unchecked: [] } });
  });
  await signInAsTenant(page);
  await staysInPlace(link(region(page, "Applications"), "web"), async () => {
    release();
    await shows(region(page, "Needs attention"), "5 problems");
  });
  // The page is at its top, so it cannot follow a panel that shrinks by scrolling.
  await page.evaluate(() => scrollTo(0, 0));
  await staysInPlace(link(region(page, "Applications"), "web"), async () => {
    items = [];
    await page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));
    await shows(region(page, "Needs attention"), "No problems found");
  });
});

tenantTest("a Pod shows its settings, and only the reference to a Secret", async (page) => {
  await open(page, "#/deployments/shop/web?tab=pods", "Running");
  await link(page, /^web-/).click();
  const container = region(page, "Container main");
  await shows(container, /Limits.*memory: 64 MiB.*Portshttp: 8080\/TCP/);
  await shows(container, "GREETING=<img src=x>");
  await shows(container, "PASSWORD from the key password of Secret db");
  await shows(container, /Liveness probeHTTP GET :http\/live.*every 10s/);
  assert.equal(await link(container, "db").getAttribute("href"), "#/secrets/shop/db");
  assert.doesNotMatch(await page.content(), /hunter2|aHVudGVyMg/);
  await shows(region(page, "Volumes"), "filesClaim datafiles");

  await link(region(page, "Volumes"), "data").click();
  await heading(page, "data").waitFor();
});

tenantTest("a Deployment shows its usage, its Service and its Ingress", async (page) => {
  await link(region(page, "Applications"), "web").click();
  await shows(region(page, "Usage"), /Memory[\d.,]+ [KM]iB1 Pod · request 32 MiB · limit 64 MiB/);
  await shows(row(page, "front"), "front:80");
  await link(row(page, "public"), "http://shop.localhost/").waitFor();
  await link(page, "public").click();
  await region(page, "Rules").waitFor();
});

tenantTest("a crash stays in a Deployment's logs, and is in their download", async (page) => {
  const script = `if [ -e crash-$NAME ]; then echo again; exec sleep 1000; fi
    echo first $NAME; until [ -e crash-$NAME ]; do sleep 0.2; done; echo panic; exit 1`;
  const spec = podSpec(script, ["app", "proxy"]);
  await applyInShop(deployment("flaky", 1, spec));
  await cluster.stoa(["rollout", "status", "deployment/flaky", "-n", "shop"]);
  const crash = ["exec", "deployment/flaky", "-n", "shop", "-c", "app", "--", "touch", "crash-app"];
  const withoutPod = (/** @type {string} */ line) => line.replace(/^\S+\//, "");

  await open(page, "#/deployments/shop/flaky?tab=logs", "first app");
  // The crash may end the command before it has reported its success.
  await cluster.stoa(crash).catch(() => {});
  const lines = () => page.getByRole("log").locator("div").allTextContents();
  const expected = ["app again", "app first app", "app panic", "proxy first proxy"];
  await becomes(async () => (await lines()).map(withoutPod).sort(), expected);
  assert.deepEqual((await download(page)).content.trimEnd().split("\n").map(withoutPod), [
    "app (previous) first app",
    "app (previous) panic",
    "app again",
    "proxy first proxy",
  ]);

  // Its template has no resources. The Pods have the tenant's defaults.
  await link(page, "Summary").click();
  await shows(region(page, "Usage"), /Memory.*1 Pod · request [\d.]+ \wiB · limit [\d.]+ \wiB/);

  await link(page.getByRole("main"), "Pods").click();
  await link(page, /^flaky-/).click();
  await link(page, "Logs").click();
  await page.getByLabel("Before the last restart").check();
  await shows(page.getByRole("log"), "panic");
  await page.getByLabel("Container").selectOption("proxy");
  await shows(page.getByRole("log"), "first proxy");
  assert.equal(await page.getByLabel("Before the last restart").count(), 0);
  await cluster.stoa(["delete", "deployment/flaky", "-n", "shop"]);
});

tenantTest("a claim shows how full it is", async (page) => {
  await go(page, "#/persistentvolumeclaims/shop/data");
  await shows(region(page, "Usage"), /Disk space[\d.,]+ \w+ of [\d.,]+ \w+/);
});

tenantTest("the overview counts the free GPUs of each model", async (page) => {
  const api = await cluster.newClient();
  const agents = "/apis/stoa.dev/v1/agents";
  const model = "NVIDIA L4";
  const gpuCards = [
    { name: "nvidia.com-0", model, memoryBytes: 24 * 2 ** 30 },
    { name: "nvidia.com-1", model, memoryBytes: 24 * 2 ** 30 },
  ];
  const spec = { disabledGpus: ["nvidia.com-1"] };
  await api("POST", agents, { ...object("Agent", "g1", spec), apiVersion: "stoa.dev/v1" });
  await api("PATCH", `${agents}/g1/status`, { status: { gpuCards, bootId: "simulated" } });
  await api("POST", `${agents}/g1/heartbeat`, { bootId: "simulated" });
  await page.reload();
  await shows(region(page, "GPUs"), /NVIDIA L424 GiB1 of 2nvidia.com-1 on g1: Disabled/);
});

/**
 * Defines a test that starts on the overview, signed in as the tenant's user.
 * @type {typeof pageTest}
 */
function tenantTest(name, body) {
  return pageTest(name, async (page) => {
    await signInAsTenant(page);
    await body(page);
  });
}

/**
 * Opens the overview. Add routes before, so that interception does not begin while a page loads.
 * @param {Page} page
 */
async function signInAsTenant(page) {
  await page.goto(await cluster.stoa(["console", "--no-open", "--as", "ann"]));
  await heading(page, "Overview").waitFor();
}

/** @param {Page} page */
async function showsOnlyHerPanels(page) {
  const main = page.getByRole("main");
  const titles = ["Needs attention", "Applications", "Waiting tasks", "Recent events"];
  await becomes(() => main.getByRole("heading", { level: 2 }).allTextContents(), titles);
  await page.getByText("What was not checked").waitFor();
  assert.doesNotMatch(await main.innerText(), /forbidden|permission|Nothing to show/i);
}

/**
 * Points at an element, and checks that a change of the page does not move it.
 * @param {Locator} target
 * @param {() => Promise<void>} change
 */
async function staysInPlace(target, change) {
  await target.hover();
  const before = await target.boundingBox();
  await change();
  const after = await target.boundingBox();
  assert.ok(before && after);
  // A page scrolls by whole pixels.
  const distance = Math.hypot(after.x - before.x, after.y - before.y);
  assert.ok(distance <= 1, `it has moved by ${distance} pixels`);
}

/** A promise, and the function that resolves it. */
function gate() {
  let release = () => {};
  const promise = new Promise((resolve) => {
    release = () => resolve(null);
  });
  return { promise, release };
}

/**
 * @param {string} kind of the core group
 * @param {string} name
 * @param {object} [spec]
 */
function object(kind, name, spec) {
  return { apiVersion: "v1", kind, metadata: { name }, spec };
}

/** @param {object[]} items */
function applyInShop(...items) {
  const list = JSON.stringify({ apiVersion: "v1", kind: "List", items });
  return cluster.stoa(["apply", "-n", "shop", "-f", "-"], list);
}
