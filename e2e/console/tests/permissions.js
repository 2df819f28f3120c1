// The console offers only what the user may do, and its namespace follows the URL.

import assert from "node:assert/strict";
import { crawl } from "../crawl.js";
import { deployment, podSpec, startFixture } from "../fixture.js";
import { button, go, heading, link, signInWithToken } from "../locators.js";
import { INGRESS, STORAGE } from "../pages.js";

const { cluster, pageTest } = await startFixture();

const asAnn = ["--as", "ann", "-n", "shop"];
const service = { selector: { app: "web" }, ports: [{ port: 8780 }] };
const items = [
  deployment("web", 1, podSpec("exec sleep 1000")),
  { apiVersion: "v1", kind: "Service", metadata: { name: "web" }, spec: service },
  { apiVersion: "v1", ...STORAGE[1] },
  INGRESS,
];
await cluster.stoa(["create", "tenant", "shop", "--user", "ann"]);
await cluster.stoa(
  ["apply", ...asAnn, "-f", "-"],
  JSON.stringify({ apiVersion: "v1", kind: "List", items }),
);
// An earlier revision has a button to roll back.
await cluster.stoa(["rollout", "restart", ...asAnn, "deployment/web"]);
await cluster.stoa(["run", ...asAnn, "once", "--", "true"]);
await cluster.stoa(["run", ...asAnn, "sweep", "--array", "1-2", "--", "true"]);
await cluster.stoa(["rollout", "status", ...asAnn, "deployment/web"]);

pageTest("no link or tab that she is shown leads to a refusal", async (page) => {
  const { shapes, refusals } = await crawl(page, () => signInAsTenant(page));
  assert.deepEqual(refusals, []);
  const expected = [
    ...["apply", "schedule", "rolebindings", "resourcepools/NAME", "services/NAME", "jobs/NAME"],
    ...[
      "deployments/NAME?revisions",
      "tasks/NAME?files",
      "persistentvolumeclaims/NAME",
      "jobs/NAME?index",
    ],
  ];
  const missing = expected.filter((shape) => !shapes.includes(shape));
  assert.deepEqual(missing, []);
});

pageTest("a viewer is shown no button that writes, until she gets another role", async (page) => {
  const token = await cluster.newToken("viewer", "view", "shop");
  const signIn = () => signInWithToken(page, cluster.url, token);
  const { shapes, refusals, buttons } = await crawl(page, signIn, /^(deployments|jobs|tasks|\*)/);
  assert.deepEqual(refusals, []);
  const reading = /^(Download|1h|1d|30d)/;
  const others = buttons.filter((name) => !reading.test(name));
  assert.deepEqual(others, []);
  assert.ok(shapes.includes("tasks/NAME?logs") && shapes.includes("*/NAMESPACE/NAME?yaml"));
  assert.doesNotMatch(shapes.join(" "), /terminal|files/);
  assert.equal(await link(page, /^(Apply a file|Secrets|Agents)$/).count(), 0);

  await cluster.stoa(["delete", "rolebinding/viewer", "-n", "shop"]);
  await cluster.newToken("viewer", "edit", "shop");
  await page.clock.setSystemTime(Date.now() + 60_000);
  await go(page, "#/deployments/shop/web");
  await button(page, "Scale").waitFor();
  await link(page, "Apply a file").waitFor();
});

pageTest("the console's view of her permissions is the server's", async (page) => {
  await signInAsTenant(page);
  const { allowed, disagreements } = await page.evaluate(comparePermissions, "/console/cluster");
  assert.deepEqual(disagreements, []);
  assert.ok(allowed > 0);
});

pageTest("the picker, the sidebar and Apply follow a link into another namespace", async (page) => {
  await signInAsTenant(page);
  await cluster.stoa(["create", "tenant", "annex", "--user", "ann"]);
  await page.getByLabel("Find by name").fill("annex/default");
  await page.getByRole("group", { name: "Frameworks" }).getByRole("option").click();
  await heading(page, "default").waitFor();
  await button(page, "Delete").waitFor();
  assert.equal(await page.getByRole("combobox", { name: "Namespace" }).inputValue(), "annex");
  assert.equal(await link(page, "Pods").getAttribute("href"), "#/pods?namespace=annex");
  assert.equal(await link(page, "Apply a file").getAttribute("href"), "#/apply?namespace=annex");
});

/** @param {import("playwright-core").Page} page */
async function signInAsTenant(page) {
  await page.goto(await cluster.stoa(["console", "--no-open", "--as", "ann"]));
  await heading(page, "Overview").waitFor();
}

/**
 * Runs in the page. Compares the cached rules with an access review, for every resource type.
 * @param {string} modules
 */
async function comparePermissions(modules) {
  const { denial, isPermitted, mayAfterReview } = await import(`${modules}/access.js`);
  const { knownTypes } = await import(`${modules}/discovery.js`);
  const permissions = [{ verb: "get" }, { verb: "patch" }, { verb: "create", subresource: "exec" }];
  await mayAfterReview("get", "resourcepools.stoa.dev", "", "shop");
  const result = { allowed: 0, disagreements: /** @type {string[]} */ ([]) };
  for (const type of knownTypes()) {
    const metadata = { name: "shop", namespace: type.namespaced ? "shop" : "" };
    const live = { type, object: { metadata } };
    for (const permission of permissions) {
      if (permission.subresource && !type.subresources.includes(permission.subresource)) continue;
      const isAllowed = (await denial(live, permission)) === "";
      if (isAllowed) result.allowed++;
      if (isAllowed === isPermitted(live, permission)) continue;
      result.disagreements.push(`${permission.verb} ${type.id}`);
    }
  }
  return result;
}
