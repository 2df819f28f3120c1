// What a tenant's user sees when one of three servers, their quorum or her connection fails.

import assert from "node:assert/strict";
import { after } from "node:test";
import { becomes, deployment, podSpec, startFixtureWith } from "../fixture.js";
import { button, go, heading, link, open, region, shows } from "../locators.js";
import { startHaproxy, startLossyProxy } from "../network.js";

/** @typedef {import("playwright-core").Page} Page */

const { cluster, pageTest } = await startFixtureWith(
  ["--ignore-certificate-errors"],
  ["--replicas", "3"],
);
await cluster.stoa(["create", "tenant", "shop", "--user", "ann"]);
const quiet = deployment("quiet", 1, podSpec("echo started; exec sleep 1000"));
await cluster.apply({ ...quiet, metadata: { name: "quiet", namespace: "shop" } });

const DEADLINE = "01:11";

pageTest("behind a load balancer, HTTP/2 streams move on from a hung server", async (page) => {
  const members = await healthyMembers();
  const haproxy = await startHaproxy(members.map(({ apiAddress }) => apiAddress));
  after(haproxy.stop);
  await becomes(haproxy.isListening, true);
  page.on("websocket", () => assert.fail("HTTP/2 needs no WebSocket"));
  await signIn(page, `https://${haproxy.host}`);
  assert.equal(await protocol(page), "h2");
  await openList(page, "before-failover");

  await cluster.whileHung(members[0], async () => {
    await createConfigMap("after-failover", members[1]);
    await link(page, "after-failover").waitFor();
    await banner(page).waitFor({ state: "detached" });
  });
});

pageTest("a page reports a hung server with the time of its data, and recovers", async (page) => {
  const members = await healthyMembers();
  await signIn(page);
  const applications = region(page, "Applications");
  await link(applications, "quiet").waitFor();
  const list = await page.context().newPage();
  await list.goto(cluster.url);
  await openList(list, "before-hang");
  const start = await nextProbe(page);

  await cluster.whileHung(members[0], async () => {
    const hungAt = Date.now();
    await createConfigMap("during-hang", members[1]);
    await shows(banner(page), /The server does not respond\. Data as of .*\d\d:\d\d:\d\d/);
    const time = Date.parse((await banner(page).locator("time").getAttribute("datetime")) ?? "");
    // The page may handle a response a moment after the server has stopped.
    assert.ok(start <= time && time < (hungAt + Date.now()) / 2, `${start} ${time} ${hungAt}`);
    await link(applications, "quiet").waitFor();
    await banner(list).waitFor();
  });
  await banner(page).waitFor({ state: "detached" });
  await link(list, "during-hang").waitFor();
});

pageTest("a page reports a lost quorum, and those opened meanwhile recover", async (page) => {
  await signIn(page);
  await link(region(page, "Applications"), "quiet").waitFor();
  const late = await page.context().newPage();
  const pod = await page.context().newPage();
  const name = await cluster.stoa(["get", "pods", "-n", "shop", "-o", "name"]);
  await pod.goto(`${cluster.url}#/pods/shop/${name.split("/").at(-1)}`);
  await link(pod, "Logs").waitFor();

  await cluster.whileKilled((await healthyMembers()).slice(1), async () => {
    await shows(banner(page), /The server has no quorum\. Data as of/);
    await link(region(page, "Applications"), "quiet").waitFor();
    await link(pod, "Logs").click();
    await late.goto(`${cluster.url}#/deployments/shop/quiet?tab=yaml`);
    await banner(late).waitFor();
    assert.ok(Number((await banner(late).boundingBox())?.y) < 100);
  });
  await shows(late.getByRole("main"), "kind: Deployment");
  await shows(pod.getByRole("log"), "started");
  for (const tab of [page, late, pod]) {
    await banner(tab).waitFor({ state: "detached" });
    await becomes(() => tab.getByRole("alert").allTextContents(), []);
  }
});

pageTest(
  "pages that are opened while their server is down appear when it is back",
  async (page) => {
    await signIn(page);
    // This tab has not loaded the modules of the later pages yet.
    const early = await page.context().newPage();
    await early.route("**/pages/schedule.js", (route) => route.abort(), { times: 1 });
    await early.goto(cluster.url);
    await heading(early, "Overview").waitFor();

    await cluster.whileKilled((await healthyMembers()).slice(0, 1), async () => {
      await go(page, "#/kinds");
      await go(early, "#/schedule");
      for (const tab of [page, early]) await shows(banner(tab), "The server does not respond");
    });
    await heading(page, "All kinds").waitFor();
    await heading(early, "Schedule").waitFor();
  },
);

pageTest("a page replaces an HTTP/2 connection that is dead but not closed", async (page) => {
  const proxy = await startLossyProxy(new URL(cluster.server).host);
  after(proxy.stop);
  await signIn(page, `https://${proxy.host}`);
  await openList(page, "before-drop");
  proxy.drop("all");
  await createConfigMap("after-drop");
  await banner(page).waitFor();
  await link(page, "after-drop").waitFor();
  await banner(page).waitFor({ state: "detached" });
});

pageTest("a watch whose connection alone is dead starts again at its deadline", async (page) => {
  const proxy = await startLossyProxy(new URL(cluster.url).host);
  after(proxy.stop);
  await page.clock.install();
  await signIn(page, `http://${proxy.host}`);
  await openList(page, "before-silence");
  proxy.drop("WebSockets");
  await createConfigMap("after-silence");
  await nextProbe(page);
  await page.clock.fastForward(DEADLINE);
  await link(page, "after-silence").waitFor();
});

pageTest("a write whose deadline passes says that its outcome is unknown", async (page) => {
  await page.clock.install();
  await signIn(page);
  await createConfigMap("doomed");
  await open(page, "#/configmaps/shop/doomed", "doomed");
  await button(page.getByRole("group", { name: "Actions" }), "Delete").click();
  const dialog = page.getByRole("dialog");
  await button(dialog, "Delete").click({ trial: true });

  // Only the response is lost.
  await page.route("**/configmaps/doomed*", (route) =>
    route.request().method() === "DELETE" ? route.fetch() : route.fallback(),
  );
  await button(dialog, "Delete").click();
  await page.getByText("This ConfigMap has been deleted").waitFor();
  await page.clock.fastForward(DEADLINE);
  await shows(dialog, "It is unknown whether the change was made");
});

pageTest("a slow request and a quiet log are not cut off", async (page) => {
  await page.clock.install();
  await signIn(page);
  /** @type {import("playwright-core").Route[]} */
  const held = [];
  await page.route("**/queue?*", (route) => held.push(route));
  await go(page, "#/schedule");
  await becomes(async () => held.length, 1);
  // On a busy host, the clock may jump during a probe. That is an outage, which repeats the request.
  let hasProbeFailed = false;
  page.on("requestfailed", (request) => (hasProbeFailed ||= request.url().includes("/readyz")));
  await nextProbe(page);
  await page.clock.fastForward("00:30");
  await nextProbe(page);
  await banner(page).waitFor({ state: "detached" });
  assert.ok(held.length === 1 || hasProbeFailed);
  await page.unroute("**/queue?*");
  await button(page, /^a1/).waitFor();

  /** @type {import("playwright-core").WebSocket[]} */
  const logs = [];
  page.on("websocket", (socket) => socket.url().includes("/log?") && logs.push(socket));
  await open(page, "#/deployments/shop/quiet?tab=logs", "started");
  await nextProbe(page);
  await page.clock.fastForward("10:00");
  await nextProbe(page);
  await becomes(async () => logs.at(-1)?.isClosed(), false);
  await shows(page.getByRole("main"), "started");
});

pageTest("Schedule follows a changed URL", async (page) => {
  await signIn(page);
  await open(page, "#/schedule?namespace=shop", "a1");
  await go(page, "#/schedule?namespace=shop&agent=other&resource=mem");
  await shows(page.getByRole("main"), "No agent that you may see has such a name");
  assert.equal(await page.getByLabel("Agent name").inputValue(), "other");
  assert.equal(await page.getByLabel("Height").inputValue(), "mem");
  await page.goBack();
  await button(page, /^a1/).waitFor();
});

/** Waits for the servers that an earlier test has killed. */
async function healthyMembers() {
  const areUp = async () => (await cluster.members()).map(({ reachable }) => reachable);
  await becomes(areUp, [true, true, true]);
  return cluster.members();
}

/**
 * @param {Page} page
 * @param {string} [origin] by default, that of the first server's loopback listener
 */
async function signIn(page, origin = new URL(cluster.url).origin) {
  const { hash } = new URL(await cluster.stoa(["console", "--no-open", "--as", "ann"]));
  await page.goto(`${origin}/console/${hash}`);
  await heading(page, "Overview").waitFor();
}

/**
 * Opens the list of ConfigMaps, and waits until its watch shows a new one.
 * @param {Page} page
 * @param {string} name
 */
async function openList(page, name) {
  await go(page, "#/configmaps");
  await createConfigMap(name);
  await link(page, name).waitFor();
}

/**
 * @param {string} name
 * @param {import("../cluster.js").Member} [member] the server to use
 */
function createConfigMap(name, member) {
  const object = { apiVersion: "v1", kind: "ConfigMap", metadata: { name, namespace: "shop" } };
  const server = member ? ["--server", `https://${member.apiAddress}`] : [];
  const apply = () => cluster.stoa([...server, "apply", "-f", "-"], JSON.stringify(object));
  // A write may fail during an election.
  return becomes(() => apply().then(Boolean, String), true);
}

/**
 * Waits until a probe has succeeded, and returns a time before that.
 * @param {Page} page
 */
async function nextProbe(page) {
  const start = Date.now();
  const response = await page.waitForResponse(
    (sent) => sent.url().includes("/readyz") && sent.ok(),
  );
  await response.finished();
  return start;
}

/** @param {Page} page */
function banner(page) {
  return page.getByRole("status").filter({ hasText: "Connection lost" });
}

/** @param {Page} page */
function protocol(page) {
  return page.evaluate(
    () => performance.getEntriesByType("navigation")[0].toJSON().nextHopProtocol,
  );
}
