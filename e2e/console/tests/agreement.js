// A page says what the command line says: about shares, offers, drains, maintenance, lost agents
// and logs.

import assert from "node:assert/strict";
import { becomes, deployment, FRAMEWORK, podSpec, startFixture, task } from "../fixture.js";
import { act, button, download, heading, link, open, region, row, shows } from "../locators.js";

/** @typedef {import("playwright-core").Page} Page */

const { cluster, pageTest, adminTest } = await startFixture("--agent-timeout", "15s");

/** A time as the console shows it. The API's form would not match. */
const TIME = String.raw`\w+ \d+, \d{4}, [\d:]+ \S+`;

await cluster.apply(...FRAMEWORK);

// A new browser profile takes more CPU time than most of these steps, so they share one.
adminTest("pools, offers and expected starts agree with the command line", async (page) => {
  for (const step of [showOffers, showEntitlements, showMissingPool, showLateTask])
    await step(page);
});

adminTest("maintenance, drains and lost agents agree with the command line", async (page) => {
  for (const step of [showMaintenance, showDrain, showLostAgent]) await step(page);
});

adminTest("a ConfigMap shows the keys of its binary data", async (page) => {
  const binaryData = { "logo.png": "AP8A" };
  await cluster.apply({
    apiVersion: "v1",
    kind: "ConfigMap",
    metadata: { name: "logo" },
    binaryData,
  });
  await open(page, "#/configmaps/default/logo", "logo.pngBinary data of 3 B");
});

pageTest("a cancelled Job keeps its logs, also once its Pods are rows", async (page) => {
  await cluster.stoa(["create", "tenant", "small", "--user", "ann"]);
  const inSmall = (/** @type {string[]} */ ...args) => cluster.stoa(["-n", "small", ...args]);
  const spec = { ...podSpec("echo started; exec sleep 1000"), restartPolicy: "Never" };
  await cluster.apply({
    apiVersion: "batch/v1",
    kind: "Job",
    metadata: { name: "plain", namespace: "small" },
    spec: { parallelism: 2, template: { spec } },
  });
  const lines = (/** @type {string} */ log) => log.match(/plain-\w+|started/g)?.sort();
  await becomes(async () => lines(await inSmall("logs", "plain").catch(() => ""))?.length, 4);
  const expected = lines(await inSmall("logs", "plain"));
  const hasLogs = async () => {
    await open(page, "#/jobs/small/plain?tab=logs", "2 Tasks");
    await becomes(async () => lines(await page.getByRole("log").innerText()), expected);
    assert.deepEqual(lines((await download(page)).content), expected);
  };

  await page.goto(await cluster.stoa(["console", "--no-open", "--as", "ann"]));
  await heading(page, "Overview").waitFor();
  await open(page, "#/jobs/small/plain", "Details");
  await act(page, "Cancel Job");
  await becomes(() => inSmall("get", "pods", "-o", "name"), "");
  await hasLogs();

  await cluster.apply({
    apiVersion: "v1",
    kind: "ResourceQuota",
    metadata: { name: "few", namespace: "small" },
    spec: { hard: { "count/tasks.stoa.dev": "2" } },
  });
  const used = "jsonpath={.status.used.*}";
  await becomes(() => inSmall("get", "resourcequota/few", "-o", used), "2");
  await inSmall("run", "silent", "--detach", "--", "sleep", "1000");
  await becomes(() => inSmall("get", "runhistories", "-o", "jsonpath={..isPod}"), "true");
  await open(page, "#/tasks/small/silent?tab=logs", "Following");
  await button(page, "Download").click();
  await shows(page.getByRole("alert"), "Nothing was saved, because there is no output");
  await hasLogs();
});

/** @type {(kind: string, name: string, spec: object) => object} */
function object(kind, name, spec) {
  return { apiVersion: "stoa.dev/v1", kind, metadata: { name }, spec };
}

/** @type {(object: string, path: string) => Promise<string>} */
function field(object, path) {
  return cluster.stoa(["get", object, "-o", `jsonpath={${path}}`]);
}

/** @type {(args: string[], pattern: RegExp) => Promise<void>} */
function prints(args, pattern) {
  const read = async () => {
    // `stoa why` exits with 1 if it lists a problem.
    const output = await cluster.stoa(args).catch((error) => error.stdout);
    return pattern.test(output) || output;
  };
  return becomes(read, true);
}

/** @type {(name: string, spec: object) => Promise<void>} */
async function run(name, spec) {
  await cluster.apply(task(name, "exec sleep 3600", spec));
  await becomes(() => field(`task/${name}`, ".status.state"), "Running");
}

/** @param {object} spec */
function patchAgent(spec) {
  return cluster.stoa(["patch", "agent/a1", "--type", "merge", "-p", JSON.stringify({ spec })]);
}

/** @param {Page} page */
async function showOffers(page) {
  await cluster.apply(
    object("ResourcePool", "ml", {}),
    object("Framework", "trainer", { pool: "ml", scheduler: "External", offerTimeout: "1h" }),
    task("train", "true", { framework: "trainer" }),
  );
  await shows(row(page, "ml"), "100%100% offered");
  await shows(page.locator(".headline"), "CPU allocated0%0 of 4 · 4 offered");
  await prints(["top", "pools"], /^ml +1\.000 +1\.000 +1 +- +- +- +cpus:4,/m);
  await open(page, "#/schedule", "4 cores offered");
  await cluster.stoa(["delete", "task/train", "framework/trainer", "pool/ml"]);
}

/** @param {Page} page */
async function showEntitlements(page) {
  await cluster.apply(
    object("ResourcePool", "capped", { weight: 3, quota: { limits: { cpus: "1" } } }),
    object("Framework", "capped", { pool: "capped" }),
  );
  await run("small", { framework: "capped" });
  await run("neighbour", {});

  await open(page, "#/", "capped");
  const entitled = (/** @type {string} */ pool) => row(page, pool).getByRole("cell").nth(3);
  await shows(entitled("capped"), /^25%$/);
  await shows(entitled("batch"), /^75%$/);
  await prints(["top", "pools"], /^batch +0\.025 +0\.750 .*\ncapped +0\.025 +0\.250 /m);
  await open(page, "#/resourcepools/batch", "is entitled to 0.750");
  await page.getByRole("spinbutton", { name: "Weight" }).fill("27");
  await shows(row(page, "batch").getByRole("cell").nth(3), "before75%after90%");
}

/** @param {Page} page */
async function showMissingPool(page) {
  await cluster.stoa(["delete", "pool/capped"]);
  await prints(["why"], /NoPool: framework\/capped\n +pool capped does not exist/);
  await open(page, "#/", /NoPool.*framework\/capped.*pool capped does not exist/);
  await cluster.stoa(["delete", "task/small", "task/neighbour", "framework/capped"]);
}

/** @param {Page} page */
async function showLateTask(page) {
  await open(page, "#/schedule", "No work is waiting");
  const resources = { cpus: "3" };
  await run("late", { resources, expectedDuration: "1s" });
  await cluster.apply(task("next", "true", { resources }));
  await shows(row(page, "task/next").getByRole("cell").last(), /^now$/);
  await prints(["queue"], /task\/next .* now$/);
  await cluster.stoa(["delete", "task/next", "task/late"]);
}

/** @param {Page} page */
async function showMaintenance(page) {
  await run("once", { resources: { cpus: "4" }, restartPolicy: "Never" });
  const [from, until] = [1, 2].map((hours) =>
    new Date(Date.now() + hours * 3_600_000).toISOString().replace(/\.\d+/, ""),
  );
  await patchAgent({ maintenance: [{ from, until }] });
  await prints(["why", "agent/a1"], new RegExp(`for maintenance from ${from} until ${until}`));
  await open(page, "#/agents/a1", new RegExp(`for maintenance from ${TIME} until ${TIME}`));

  await open(page, "#/schedule", "Maintenance");
  // This fails if another block is in front.
  await page.locator(".lane-track .maintenance").hover();
}

/** @param {Page} page */
async function showDrain(page) {
  await patchAgent({ maintenance: [], drain: { deadline: "1h" } });
  await open(page, "#/agents/a1", "Draining");
  await shows(region(page, "Drain"), new RegExp(`default/once will be stopped at ${TIME}`));
  const since = Date.parse(await field("agent/a1", ".spec.drain.since"));
  const deadline = new Date(since + 3_600_000).toISOString().slice(0, 19);
  await prints(["why", "agent/a1"], new RegExp(`once will be stopped at ${deadline}`));

  await cluster.stoa(["delete", "task/once"]);
  await open(page, "#/", "Not ready 1");
  await page.getByRole("application").press("Home");
  await shows(region(page, "Agents").getByRole("status"), "a1Drained");
  await open(page, "#/schedule", "Drained");
  await prints(["why", "agent/a1"], /it is drained/);
  await cluster.stoa(["uncordon", "a1"]);
}

/** @param {Page} page */
async function showLostAgent(page) {
  const spec = podSpec("exec sleep 3600");
  Object.assign(spec.containers[0], { resources: { requests: { cpu: "1" } } });
  await cluster.apply(deployment("web", 1, spec));
  await cluster.stoa(["rollout", "status", "deployment/web"]);
  await cluster.whileAgentIsLost("a1", async () => {
    await open(page, "#/", "CPU allocated25%1 of 4 · 4 unreachable");
    const problem = region(page, "Needs attention").locator("li", { hasText: "agent/a1" }).first();
    await shows(problem.locator("summary"), new RegExp(`is Unreachable since ${TIME}$`));
    await problem.locator("summary").click();
    await shows(problem.locator("code"), "stoa delete agent a1");
    await open(page, "#/schedule", "Unreachable");

    await prints(["get", "pods"], /^web-\S+ +\d\/1 +Unreachable /m);
    await open(page, "#/pods", "Unreachable");
    await link(page, /^web-/).click();
    await shows(region(page, "Containers"), "Unknown");
    assert.equal(await page.locator(".badge", { hasText: "Running" }).count(), 0);

    await open(page, "#/deployments/default/web?tab=logs", "Download");
    await button(page, "Download").click();
    await shows(
      page.getByRole("alert"),
      /Nothing was saved, because the log of web-.* cannot be read/,
    );
  });
}
