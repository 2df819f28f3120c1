// What the tests of one file share: a cluster and a browser. Each test gets its own browser profile.

import assert from "node:assert/strict";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { launchBrowser } from "./browser.js";
import { LocalCluster, REPOSITORY } from "./cluster.js";
import { heading } from "./locators.js";

/** @typedef {import("playwright-core").Page} Page */

/** No wait measures speed, so each allows for a busy host. */
const TIMEOUT_MS = 90_000;
const TEST_TIMEOUT_MS = 600_000;

/** @param {string[]} flags of `stoa up` */
export function startFixture(...flags) {
  return startFixtureWith([], flags);
}

/**
 * @param {string[]} browserFlags
 * @param {string[]} flags of `stoa up`
 */
export async function startFixtureWith(browserFlags, flags) {
  const cluster = new LocalCluster("--agent-resources", "cpus=4;mem=4Gi", ...flags);
  const [browser] = await Promise.all([launchBrowser(browserFlags), cluster.ready()]);
  after(() => Promise.all([browser.close(), cluster.stop()]));

  /**
   * Defines a test that starts with an empty page. An uncaught error or a violation of the content
   * security policy fails it.
   * @param {string} name
   * @param {(page: Page) => Promise<void>} body
   */
  const pageTest = (name, body) =>
    test(name, { timeout: TEST_TIMEOUT_MS }, async (t) => {
      const context = await browser.newContext({ viewport: { width: 1280, height: 800 } });
      context.setDefaultTimeout(TIMEOUT_MS);
      /** @type {string[]} */
      const errors = [];
      context.on("weberror", (event) => errors.push(String(event.error().stack)));
      await context.addInitScript(reportViolations);
      if (process.env.STOA_CONSOLE_FROM_SOURCE) await serveFromSource(context);
      const page = await context.newPage();
      try {
        await body(page);
        assert.deepEqual(errors, []);
      } catch (error) {
        const shown = await page.locator("body").ariaSnapshot().catch(String);
        t.diagnostic([...errors, page.url(), shown].join("\n"));
        throw error;
      } finally {
        await context.close();
      }
    });

  /**
   * Defines a test that starts on the overview, signed in as the administrator.
   * @type {typeof pageTest}
   */
  const adminTest = (name, body) =>
    pageTest(name, async (page) => {
      await page.goto(await cluster.newLink());
      await heading(page, "Overview").waitFor();
      await body(page);
    });

  return { cluster, pageTest, adminTest };
}

/**
 * Serves scripts and styles from the checkout, so that a change needs no new binary.
 * @param {import("playwright-core").BrowserContext} context
 */
function serveFromSource(context) {
  return context.route(/\/console\/[\w/]+\.(js|css)$/, (route) => {
    const file = new URL(route.request().url()).pathname.slice("/console/".length);
    return route.fulfill({ path: join(REPOSITORY, "apiserver/console/static", file) });
  });
}

function reportViolations() {
  addEventListener("securitypolicyviolation", ({ violatedDirective, blockedURI, sourceFile }) =>
    reportError(new Error(`${sourceFile} violates ${violatedDirective}: ${blockedURI}`)),
  );
}

/**
 * Waits until `read` returns the expected value.
 * @param {() => Promise<unknown>} read
 * @param {unknown} expected
 */
export async function becomes(read, expected) {
  for (const deadline = Date.now() + TIMEOUT_MS; ; await sleep(100)) {
    try {
      return assert.deepEqual(await read(), expected);
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

/**
 * A Task of the framework `batch`, which {@link FRAMEWORK} creates.
 * @param {string} name
 * @param {string} script
 * @param {object} [spec]
 */
export function task(name, script, spec) {
  const resources = { cpus: "0.1", mem: "16Mi" };
  return {
    apiVersion: "stoa.dev/v1",
    kind: "Task",
    metadata: { name },
    spec: { framework: "batch", command: ["/bin/sh", "-c", script], resources, ...spec },
  };
}

/**
 * A Pod's spec whose containers run a script as processes, each with its name in `NAME`.
 * @param {string} script
 */
export function podSpec(script, names = ["main"]) {
  const command = ["/bin/sh", "-c", script];
  const containers = names.map((name) => ({ name, command, env: [{ name: "NAME", value: name }] }));
  return { runtimeClassName: "process", terminationGracePeriodSeconds: 1, containers };
}

/**
 * @param {string} name
 * @param {number} replicas
 * @param {object} spec of its Pods
 */
export function deployment(name, replicas, spec) {
  const labels = { app: name };
  return {
    apiVersion: "apps/v1",
    kind: "Deployment",
    metadata: { name },
    spec: { replicas, selector: { matchLabels: labels }, template: { metadata: { labels }, spec } },
  };
}

/** A pool and a framework named `batch`. */
export const FRAMEWORK = [
  { apiVersion: "stoa.dev/v1", kind: "ResourcePool", metadata: { name: "batch" }, spec: {} },
  {
    apiVersion: "stoa.dev/v1",
    kind: "Framework",
    metadata: { name: "batch" },
    spec: { pool: "batch" },
  },
];
