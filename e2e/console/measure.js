// The browser's side of `stoa-e2e bench-console`. Prints one line of JSON:
//   firstPaintMs   the slower of the overview and the task list, from navigation to a frame with data,
//                  with an empty cache
//   changeMs       for each write, from its response to the frame that shows it
//   memoryBytes    the largest PSS of the pages' processes
// and the same for each page, with the PSS of the whole browser, under `pages`.

import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { apiClient } from "./api_client.js";
import { launchBrowser } from "./browser.js";

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {{selector: string, text?: string, absent?: boolean}} Condition */
/** @typedef {{write: () => Promise<unknown>, shown: Condition}} Change */

const CHANGES_PER_PAGE = 20;

/** Longer than the interval at which the server combines changes, and not a multiple of it. */
const CHANGE_INTERVAL_MS = 330;

const flag = /** @type {const} */ ({ type: "string", default: "" });
const { values: flags } = parseArgs({
  options: { link: flag, server: flag, "token-file": flag, agent: flag, seconds: flag },
});
const token = readFileSync(flags["token-file"], "utf8").trim();
const api = apiClient(flags.server, token, { rejectUnauthorized: false });

const browser = await launchBrowser();
const options = { ignoreHTTPSErrors: true, viewport: { width: 1440, height: 900 } };
const storageState = await signIn();
const pages = {
  overview: await measure("#/", { selector: ".overview-agents .legend b" }, cordonChanges()),
  tasks: await measure("#/tasks", { selector: "main tbody a" }, await taskChanges()),
};
await browser.close();
const all = Object.values(pages);
const summary = {
  firstPaintMs: Math.max(...all.map((page) => page.firstPaintMs)),
  changeMs: all.flatMap((page) => page.changeMs),
  memoryBytes: Math.max(...all.map((page) => page.memoryBytes)),
};
console.log(JSON.stringify({ ...summary, pages }));

async function signIn() {
  const context = await browser.newContext(options);
  const page = await context.newPage();
  // Signing in must not do the overview's work in advance.
  await context.route("**/apis/stoa.dev/v1/overview*", (route) => route.abort());
  await context.routeWebSocket(/overview/, (socket) => socket.close());
  await page.goto(flags.link);
  await page.getByRole("heading", { name: "Overview" }).waitFor();
  const state = await context.storageState();
  await context.close();
  return state;
}

/**
 * @param {string} fragment
 * @param {Condition} hasData
 * @param {[Change, Change]} changes one, and the one that undoes it
 */
async function measure(fragment, hasData, changes) {
  const context = await browser.newContext({ ...options, storageState });
  const page = await context.newPage();
  await page.goto(flags.link.split("#")[0] + fragment, { waitUntil: "commit" });
  const painted = await frameWith(page, hasData);
  const firstPaintMs = Math.round(painted - (await page.evaluate(() => performance.timeOrigin)));
  const changeMs = [];
  const deadline = Date.now() + (Number(flags.seconds || Infinity) * 1000) / 2;
  while (changeMs.length < CHANGES_PER_PAGE && Date.now() < deadline) {
    for (const { write, shown } of changes) {
      const frame = frameWith(page, shown);
      await sleep(CHANGE_INTERVAL_MS);
      await write();
      const responded = Date.now();
      changeMs.push(Math.max(0, (await frame) - responded));
    }
  }
  const memory = await memoryUse();
  await context.close();
  return { firstPaintMs, changeMs, ...memory };
}

/**
 * Returns the time at which the first frame that meets a condition had been drawn.
 * @param {Page} page
 * @param {Condition} condition
 * @returns {Promise<number>}
 */
function frameWith(page, condition) {
  return page.evaluate(({ selector, text = "", absent = false }) => {
    const isShown = () =>
      [...document.querySelectorAll(selector)].some((node) => node.textContent?.includes(text));
    return new Promise((resolve, reject) => {
      const check = () => {
        if (isShown() === absent) return;
        observer.disconnect();
        requestAnimationFrame(() => setTimeout(() => resolve(Date.now())));
      };
      const observer = new MutationObserver(check);
      observer.observe(document, { subtree: true, childList: true, characterData: true });
      setTimeout(() => reject(new Error(`${selector} did not change within 60 s`)), 60_000);
      check();
    });
  }, condition);
}

/** @returns {[Change, Change]} */
function cordonChanges() {
  const path = `/apis/stoa.dev/v1/agents/${flags.agent}`;
  /** @param {boolean} unschedulable */
  const change = (unschedulable) => ({
    write: () => api("PATCH", path, { spec: { unschedulable } }),
    shown: { selector: ".legend li", text: "Not ready", absent: !unschedulable },
  });
  return [change(true), change(false)];
}

/**
 * Creates and deletes a task that is first in the list.
 * @returns {Promise<[Change, Change]>}
 */
async function taskChanges() {
  const { items } = await api("GET", "/apis/stoa.dev/v1/tasks?limit=1");
  const path = `/apis/stoa.dev/v1/namespaces/${items[0].metadata.namespace}/tasks`;
  const name = "0-measured";
  const spec = { framework: "none", command: ["true"], resources: { cpus: "1", mem: "1Mi" } };
  const task = { apiVersion: "stoa.dev/v1", kind: "Task", metadata: { name }, spec };
  const shown = { selector: "main tbody a", text: name };
  return [
    { write: () => api("POST", path, task), shown },
    { write: () => api("DELETE", `${path}/${name}`), shown: { ...shown, absent: true } },
  ];
}

async function memoryUse() {
  const session = await browser.newBrowserCDPSession();
  const { processInfo } = await session.send("SystemInfo.getProcessInfo");
  /** @param {{id: number}[]} processes */
  const pss = (processes) =>
    processes.reduce((sum, { id }) => {
      const rollup = readFileSync(`/proc/${id}/smaps_rollup`, "utf8");
      return sum + Number(/^Pss:\s+(\d+)/m.exec(rollup)?.[1]) * 1024;
    }, 0);
  const renderers = processInfo.filter(({ type }) => type === "renderer");
  return { memoryBytes: pss(renderers), browserMemoryBytes: pss(processInfo) };
}
