// Batch work as a tenant's user sees it: the page of an array, its logs and files, Cancel and Rerun.
// The command line is the reference for each number and each effect.

import assert from "node:assert/strict";
import { becomes, startFixture, task } from "../fixture.js";
import { act, button, download, heading, link, open, region, row, shows } from "../locators.js";

/** @typedef {import("playwright-core").Page} Page */

const { cluster, pageTest } = await startFixture();

/** Indexes 40, 80 and so on fail with exit code 3, and index 7 with 4. */
const SWEEP = `echo "<b>$STOA_ITEM"; printf 'no newline \\377'; echo "$STOA_ITEM" > result
case $JOB_COMPLETION_INDEX in 7) exit 4;; 40|80|120|160) exit 3;; esac`;

await cluster.stoa(["create", "tenant", "lab", "--user", "ann"]);
const items = Array.from({ length: 200 }, (_, n) => `sample ${n + 1}\n`).join("");
await run("sweep", ["--each", "-", "--parallelism", "2"], SWEEP, items);
await run("high", ["--array", "1000-1002"], "true");
await hasStates("sweep", { Finished: 195, Failed: 5 });

tenantTest("the overview counts the indexes that an array has", async (page) => {
  await shows(row(page, "sweep"), "195 of 200 complete");
  await shows(row(page, "high"), "3 of 3 complete");
  assert.ok(await fits(page.getByRole("cell", { name: "195 of 200 complete" })));
});

tenantTest("a long item leaves space for the other columns", async (page) => {
  await run("wordy", ["--each", "-"], "exit 3", "W".repeat(400));
  await open(page, "#/jobs/lab/wordy", /WWW.*CommandFailed/);
  assert.ok(await fits(region(page, "Indexes").locator(".table-scroll")));
});

tenantTest("an array's page has its progress, its failures and its distributions", async (page) => {
  await open(page, "#/jobs/lab/sweep", "195 of 200 finished");
  const map = page.getByRole("group", { name: "Map of the indexes" });
  assert.equal(await map.getByTitle(/: 1 Finished$/).count(), 195);
  await shows(region(page, "Failures by host"), /a15.*2.5% of 200/);
  await shows(region(page, "Peak memory"), /Median .*iB/);
  const bins = await region(page, "Run time").getByTitle(/index/).all();
  const titles = await Promise.all(bins.map((bin) => bin.getAttribute("title")));
  const counts = titles.map((title) => Number(/: (\d+) index/.exec(title ?? "")?.[1]));
  assert.equal(
    counts.reduce((sum, count) => sum + count),
    200,
  );

  assert.equal((await listed(page)).length, 50);
  await button(page, "Next").click();
  await shows(row(page, "51"), "Finishedsample 51");
  await link(page, "5 Failed").click();
  const failed = (await runs("sweep", "--failed")).map(({ index }) => index);
  await becomes(() => listed(page), failed);
  await link(page, "CommandFailed, exit code 4").click();
  await becomes(() => listed(page), [7]);

  await page.getByLabel("State").selectOption("Finished");
  await page.getByRole("searchbox", { name: "Indexes" }).fill("6-8, 900");
  await page.keyboard.press("Enter");
  await becomes(() => listed(page), [6, 8]);
  await page.getByRole("searchbox", { name: "Indexes" }).fill("six");
  await page.keyboard.press("Enter");
  await shows(page.getByRole("alert"), "is no list such as 1,5-9");
});

tenantTest("an index has its item, its log and its files", async (page) => {
  await open(page, "#/jobs/lab/sweep", "195 of 200 finished");
  await page.getByTitle("80: 1 Failed", { exact: true }).click();
  await shows(region(page, "Item"), "sample 80");
  await shows(region(page, "Runs"), /Failed3CommandFaileda1/);
  await shows(page.getByRole("log"), /^<b>sample 80no newline .$/);
  await link(page, "result").click();
  await shows(page.getByRole("group", { name: "Content" }), /^sample 80\s*$/);
  assert.equal((await download(page, page.locator(".files"))).content, "sample 80\n");

  await open(page, "#/jobs/lab/high", "3 of 3 finished");
  await page.getByRole("group", { name: "Map of the indexes" }).focus();
  for (const key of ["ArrowRight", "ArrowRight", "Enter"]) await page.keyboard.press(key);
  await shows(page.getByRole("main"), /Index 1001.*this run has left no files/);
});

tenantTest("Download has all logs of an array, or fails", async (page) => {
  await open(page, "#/jobs/lab/sweep?tab=logs", "sweep_50 <b>sample 50");
  const log = (/** @type {number} */ index) =>
    `[sweep_${index}] <b>sample ${index}\n[sweep_${index}] no newline \xff\n`;
  const { content: whole } = await download(page);
  assert.equal(whole, Array.from({ length: 200 }, (_, n) => log(n + 1)).join(""));
  assert.equal(whole.replaceAll("\xff", "\ufffd").trim(), await asAnn(["logs", "sweep"]));

  await page.route(/runhistories.*log\?(?!.*tailLines)/, async (route) => {
    await button(page, "Downloading…").waitFor();
    const response = await route.fetch();
    await route.fulfill({ body: (await response.body()).subarray(0, -6) });
  });
  await button(page, "Download").click();
  await shows(page.getByRole("alert"), /Nothing was saved.*broke off/);
});

tenantTest("Rerun takes the failures, the selected indexes, and the later steps", async (page) => {
  await run("later", ["--after-each", "sweep", "--array", "1-3"], "true");
  await hasStates("later", { Finished: 3 });

  await open(page, "#/jobs/lab/sweep", "195 of 200 finished");
  await page.getByLabel("Select index 2", { exact: true }).check();
  await confirm(page, "Rerun indexes", /job\/sweep runs again: indexes 2job\/later runs again/);
  await becomes(() => repeated("sweep"), ["2 2"]);
  await becomes(() => repeated("later"), ["2 2"]);

  await link(page, "CommandFailed, exit code 3").click();
  await becomes(() => listed(page), [40, 80, 120, 160]);
  await page.getByLabel("Select index 40").check();
  await button(page, "Select all 4 matches").click();
  await confirm(page, "Rerun indexes", /indexes 40,80,120,160$/);
  await becomes(() => repeated("sweep"), ["2 2", "40 2", "80 2", "120 2", "160 2"]);
  await hasStates("sweep", { Finished: 195, Failed: 5 });

  await open(page, "#/jobs/lab/sweep?index=7", "Log of run 1");
  await act(page, "Rerun");
  await heading(page, "Log of run 2").waitFor();
  await link(page, "Run 1").click();
  await heading(page, "Log of run 1").waitFor();
});

tenantTest("Cancel stops selected indexes, and then the array", async (page) => {
  await run("slow", ["--array", "1-4", "--parallelism", "2"], "echo started; exec sleep 1000");
  await open(page, "#/jobs/lab/slow", /2 Running2 Pending/);
  await page.getByLabel("Select index 4").check();
  await button(page, "Rerun indexes").click();
  await shows(page.getByRole("dialog"), "job/slow_4 has not ended");
  await page.keyboard.press("Escape");
  await confirm(page, "Cancel indexes", "job/slow_4 is cancelled");
  await shows(row(page, "4"), "Killed");
  assert.equal((await runs("slow_4"))[0]?.state, "Killed");

  await link(page, "Logs").click();
  await shows(page.getByRole("log"), /slow_\d started/);
  await act(page, "Cancel array");
  await open(page, "#/jobs/lab/slow", "4 Killed");
  assert.match(await asAnn(["get", "job", "slow"]), /Failed|Cancelled/);
  await button(page, "Cancel array").waitFor({ state: "detached" });
});

tenantTest("an array that has stopped early says so, and Rerun continues it", async (page) => {
  const script = '[ "$JOB_COMPLETION_INDEX" != 1 ] && exec sleep 1000';
  await run("early", ["--array", "1-9%1", "--max-failures", "0"], script);
  await open(page, "#/jobs/lab/early", "1 Failed8 StoppedMaxFailedIndexesExceeded");
  await button(page, "Rerun").click();
  await shows(page.getByRole("dialog"), "also goes on with its remaining indexes: 8 in all");
  await button(page.getByRole("dialog"), "Rerun").click();
  await becomes(async () => (await repeated("early"))[0], "1 2");
});

tenantTest("a Task is cancelled and rerun", async (page) => {
  await run("single", [], "exec sleep 1000");
  const states = async () => (await runs("single")).map(({ state }) => state);
  await becomes(states, ["Running"]);
  await run("second", ["--after", "single"], "true");
  await run("third", ["--after", "second"], "true");
  await run("cleanup", ["--after-end", "single"], "true");
  for (const name of ["second", "third", "cleanup"]) await hasParent(`task/${name}`);
  await shows(region(page, "Waiting tasks"), /WaitingForParent3 tasks/);
  await link(page, "all waiting work").click();
  await shows(row(page, /second/), "WaitingForParent");

  await open(page, "#/tasks/lab/single", "Running");
  const steps =
    /rerun of itTasks: lab\/second, lab\/third.*no longer wait for itTasks: lab\/cleanup/;
  await announces(page, "Cancel task", steps);
  await act(page, "Cancel task");
  await becomes(states, ["Killed"]);
  await act(page, "Rerun");
  await becomes(states, ["Killed", "Running"]);
  await shows(region(page, "Why"), "(attempt 2)");
  await shows(region(page, "Details"), "Attempt2");
});

tenantTest("a Mesos task can be cancelled, but not rerun", async (page) => {
  const launched = task("launched", "exec sleep 1000", { framework: "default", mesos: {} });
  await cluster.apply({ ...launched, metadata: { name: "launched", namespace: "lab" } });
  await open(page, "#/tasks/lab/launched", "Running");
  await act(page, "Cancel task");
  await shows(page.getByRole("group", { name: "Actions" }), /^Delete$/);
  assert.equal((await runs("launched"))[0]?.state, "Killed");
});

tenantTest("Delete names a waiting step, and Rerun a group's succeeded member", async (page) => {
  await run("next", ["--after-each", "sweep", "--array", "7"], "true");
  await hasParent("job/next");
  await open(page, "#/jobs/lab/sweep", "195 of 200 finished");
  await announces(page, "Delete", "may then never startJobs: lab/next");

  const member = (/** @type {string} */ name, /** @type {string} */ script) => ({
    name,
    spec: task(name, script, { framework: undefined }).spec,
  });
  await cluster.apply({
    apiVersion: "stoa.dev/v1",
    kind: "TaskGroup",
    metadata: { name: "pair", namespace: "lab" },
    spec: { framework: "default", tasks: [member("a", "exec sleep 1000"), member("b", "true")] },
  });
  await becomes(() => asAnn(["get", "taskgroup/pair", "-o", "jsonpath={..ended}"]), "Finished");
  await open(page, "#/taskgroups/lab/pair", "Details");
  await act(page, "Cancel group");
  await announces(page, "Rerun", /although they have succeededTasks: lab\/pair-b(?!,)/);
});

/**
 * @param {string} name
 * @param {(page: Page) => Promise<void>} body
 */
function tenantTest(name, body) {
  pageTest(name, async (page) => {
    await page.goto(await cluster.stoa(["console", "--no-open", "--as", "ann"]));
    await heading(page, "Overview").waitFor();
    await body(page);
  });
}

/**
 * @param {string[]} args
 * @param {string} [input]
 */
function asAnn(args, input) {
  return cluster.stoa(["--as", "ann", "--namespace", "lab", ...args], input);
}

/**
 * @param {string} name
 * @param {string[]} flags
 * @param {string} script
 * @param {string} [input]
 */
function run(name, flags, script, input) {
  return asAnn(["run", name, "--detach", ...flags, "--", "/bin/sh", "-c", script], input);
}

/**
 * @param {string[]} args
 * @returns {Promise<{index: number, run: number, state: string}[]>}
 */
async function runs(...args) {
  return JSON.parse(await asAnn(["runs", ...args, "-o", "json"])).items;
}

/**
 * The index and the number of each ended run but the first.
 * @param {string} array
 */
async function repeated(array) {
  const later = (await runs(array)).filter(({ run, state }) => run > 1 && state !== "Running");
  return later.map(({ index, run }) => `${index} ${run}`);
}

/**
 * Waits until an array has ended with these numbers of indexes.
 * @param {string} array
 * @param {{Finished: number, Failed?: number}} counts
 */
async function hasStates(array, { Finished, Failed = 0 }) {
  const read = async () => {
    const { status } = JSON.parse(await asAnn(["get", "job", array, "-o", "json"]));
    return [status.succeeded, status.failedIndexes?.split(",").filter(Boolean).length ?? 0];
  };
  await becomes(read, [Finished, Failed]);
}

/**
 * Waits until a step has the condition of its dependency.
 * @param {string} step
 */
function hasParent(step) {
  const types = () => asAnn(["get", step, "-o", "jsonpath={.status.conditions[*].type}"]);
  return becomes(async () => (await types()).includes("After"), true);
}

/**
 * Checks what the dialog of an action says, and closes it.
 * @param {Page} page
 * @param {string} label
 * @param {string | RegExp} effects
 */
async function announces(page, label, effects) {
  await button(page.getByRole("group", { name: "Actions" }), label).click();
  await shows(page.getByRole("dialog"), effects);
  await page.keyboard.press("Escape");
  await page.locator("dialog").waitFor({ state: "detached" });
}

/** @param {import("playwright-core").Locator} locator */
function fits(locator) {
  return locator.evaluate(({ scrollWidth, clientWidth }) => scrollWidth <= clientWidth);
}

/** @param {Page} page */
async function listed(page) {
  const links = page.getByRole("table", { name: "Indexes" }).locator("tr:not(.stale) a");
  return (await links.allTextContents()).map(Number);
}

/**
 * Starts an action on the selected indexes, checks what its dialog lists, and confirms it.
 * @param {Page} page
 * @param {string} label
 * @param {string | RegExp} effects
 */
async function confirm(page, label, effects) {
  await button(region(page, "Indexes"), label).click();
  const dialog = page.getByRole("dialog");
  await shows(dialog.getByRole("list"), effects);
  await button(dialog, label).click();
  await dialog.waitFor({ state: "detached" });
}
