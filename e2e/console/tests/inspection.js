// Finding an object and inspecting it: search, terminal, sandbox files, logs and an agent's page.
// It also covers CronJobs, and actions on several rows.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { becomes, deployment, FRAMEWORK, podSpec, startFixture, task } from "../fixture.js";
import {
  act,
  button,
  download,
  go,
  heading,
  link,
  open,
  region,
  shows,
  signInWithToken,
} from "../locators.js";

/** @typedef {import("playwright-core").Page} Page */

const { cluster, pageTest, adminTest } = await startFixture();

const FILES = String.raw`mkdir out; echo '<img src=x>' > 'out/a b&c.txt'; printf '\0\377' > out/binary
  seq 30000 > long; truncate -s 101M huge; ln -s /etc/passwd escape; ln -s out inner
  { head -c 65534 /dev/zero | tr '\0' a; printf '\342\202\254'; head -c 65535 /dev/zero | tr '\0' b; } > euro
  seq 2500; exec sleep 3600`;
const TALK = 'echo "start $NAME"; until [ -e go ]; do sleep 0.2; done; echo later; exec sleep 3600';
const cronJob = {
  apiVersion: "batch/v1",
  kind: "CronJob",
  metadata: { name: "report" },
  spec: {
    schedule: "0 0 29 2 *",
    jobTemplate: {
      spec: { template: { spec: { ...podSpec("echo done"), restartPolicy: "Never" } } },
    },
  },
};
await cluster.apply(
  ...FRAMEWORK,
  task("worker", FILES),
  deployment("shop", 2, podSpec(TALK, ["app", "proxy"])),
  deployment("idle", 0, podSpec("exec sleep 3600")),
  cronJob,
  { apiVersion: "v1", kind: "Secret", metadata: { name: "shop-key" } },
);
await cluster.stoa(["rollout", "status", "deployment/shop"]);
await becomes(() => cluster.stoa(["logs", "worker", "--tail", "1"]), "2500");

/** @type {(object: string, path: string) => Promise<string>} */
const field = (object, path) => cluster.stoa(["get", object, "-o", `jsonpath={${path}}`]);
const pods = (await field("pods", ".items[*].metadata.name")).split(" ");

pageTest("a viewer gets no terminal and no files, and finds no Secret", async (page) => {
  const token = await cluster.newToken("viewer", "view", "default");
  await signInWithToken(page, `${cluster.url}#/tasks/default/worker?tab=terminal`, token);
  await shows(page.getByRole("alert"), "cannot create tasks.stoa.dev/exec");
  await go(page, "#/tasks/default/worker?tab=files");
  await shows(page.getByRole("alert"), /viewer.*cannot create.*tasks\/exec/);
  await page.getByLabel("Find by name").fill("shop");
  await shows(page.getByRole("listbox"), "Deployments");
  assert.doesNotMatch(await page.getByRole("listbox").innerText(), /shop-key/);
});

// A new browser profile takes more CPU time than most of these steps, so they share one.
adminTest("an administrator finds, inspects and changes objects", async (page) => {
  const steps = [search, readFiles, readLogs, useTerminal, refuseByPolicy, actOnObjects, showAgent];
  for (const step of steps) await step(page);
});

/** @type {(page: Page, command: string, output: string | RegExp) => Promise<void>} */
async function type(page, command, output) {
  await page.keyboard.insertText(command);
  await page.keyboard.press("Enter");
  await shows(page.getByRole("main"), output);
}

/**
 * Selects the terminal's text, and returns what a copy of it holds.
 * @param {Page} page
 */
function copyTerminal(page) {
  return page.getByRole("group", { name: "Terminal" }).evaluate((terminal) => {
    const clipboardData = new DataTransfer();
    getSelection()?.selectAllChildren(terminal);
    terminal.dispatchEvent(new ClipboardEvent("copy", { clipboardData }));
    terminal.querySelector("textarea")?.select();
    return clipboardData.getData("text/plain");
  });
}

/**
 * The search finds objects of several kinds, by keyboard.
 * @param {Page} page
 */
async function search(page) {
  assert.match(await page.title(), /^Overview · stoa-console.* · Stoa$/);
  await page.keyboard.press("/");
  await page.keyboard.insertText("SHOP");
  const matches = page.getByRole("listbox");
  await shows(matches, /^Deployments\s*shop default\s*Secrets\s*shop-key default.*Pods/);
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  await heading(page, "shop-key").waitFor();
  await page.keyboard.press("Control+k");
  await page.keyboard.type("kube-system/shop");
  await shows(page.getByRole("search"), "No object");
  await page.keyboard.press("Escape");
}

/**
 * A terminal runs a shell, follows the window's size and shows the exit code.
 * @param {Page} page
 */
async function useTerminal(page) {
  await open(page, "#/tasks/default/worker?tab=terminal", "Connected");
  await type(page, "echo $((6 * 7)) '<img src=x>'", "42 <img src=x>");
  await type(page, "[ $(stty size | cut -d' ' -f2) -gt 100 ] && echo wide-$?", "wide-0");
  await type(page, "printf 'a%300s\\nend-%s\\n' b $?", "end-0");
  assert.match(await copyTerminal(page), /\na {299}b\nend-0\n/);
  await page.setViewportSize({ width: 400, height: 800 });
  const narrow =
    "until [ $(stty size | cut -d' ' -f2) -lt 60 ]; do sleep 0.1; done; echo narrow-$?";
  await type(page, narrow, "narrow-0");
  await page.setViewportSize({ width: 1280, height: 800 });
  await type(page, "sh -c 'echo sleeping-$?; exec sleep 3600'", "sleeping-0");
  await page.keyboard.press("Control+c");
  await shows(page.getByRole("group", { name: "Terminal" }), /\^C.*[$#]/);
  await type(page, "exit 3", "exited with code 3");
  await page.getByLabel("Command").fill("/missing/sh");
  await button(page, "Start again").click();
  await shows(page.getByRole("main"), "Cannot start /missing/sh");

  await open(page, `#/pods/default/${pods[0]}?tab=terminal`, "Connected");
  await type(page, "echo in-$NAME", "in-app");
  await page.getByLabel("Container").selectOption("proxy");
  await shows(page.getByRole("status"), "Connected");
  await type(page, "echo in-$NAME", "in-proxy");
}

/**
 * A sandbox's files are listed, read and downloaded, within the limits.
 * @param {Page} page
 */
async function readFiles(page) {
  const main = page.getByRole("main");
  await open(page, "#/tasks/default/worker?tab=files", "stdout");
  await link(page, "inner").click();
  await link(page, "a b&c.txt").click();
  await shows(page.getByRole("group", { name: "Content" }), "<img src=x>");
  await open(page, "#/tasks/default/worker?tab=files&path=/out/binary", "A binary file of 2 B");
  assert.deepEqual(await download(page), { name: "binary", content: "\0\xff" });
  await open(page, "#/tasks/default/worker?tab=files&path=/long", "Bytes 1–65,536 of 168,894");
  await button(page, "End").click();
  await shows(main, "29999 30000");
  // The three bytes of the euro sign lie across the end of the first page and the start of the last.
  const content = page.getByRole("group", { name: "Content" });
  await open(page, "#/tasks/default/worker?tab=files&path=/euro", "Bytes 1–65,534 of 131,072");
  await shows(content, /^a+$/);
  await button(page, "Next").click();
  await shows(content, /^€b+$/);
  await button(page, "End").click();
  await shows(content, /^b+$/);
  await open(page, "#/tasks/default/worker?tab=files&path=/huge", "A binary file of 101 MiB");
  await button(page, "Download").click();
  await shows(page.getByRole("alert"), "the limit here is 100 MiB");
  await open(page, "#/tasks/default/worker?tab=files&path=/escape", "leads out of the sandbox");
}

/**
 * Logs are searched and downloaded, those of a workload with prefixes.
 * @param {Page} page
 */
async function readLogs(page) {
  const lines = () => page.getByRole("log").locator("div").allTextContents();
  await open(page, "#/tasks/default/worker?tab=logs", "2500");
  await page.getByLabel("Search the log").fill("222");
  await shows(page.getByRole("main"), "11 of 2,000 lines");
  assert.equal(await page.locator("mark").count(), 11);
  assert.match((await download(page)).content, /^1\n2\n.*\n2500\n$/s);

  await open(page, "#/deployments/default/shop?tab=logs", "2 Pods");
  const starts = pods.flatMap((pod) => ["app", "proxy"].map((one) => `${pod}/${one} start ${one}`));
  await becomes(async () => (await lines()).sort(), starts);
  assert.deepEqual((await download(page)).content.trimEnd().split("\n").sort(), starts);
  await cluster.stoa(["exec", pods[1], "-c", "app", "--", "touch", "go"]);
  await page.getByLabel("Search the log").fill("app");
  await becomes(async () => (await lines()).slice(2), [`${pods[1]}/app later`]);
}

/**
 * A policy against exec refuses the terminal and the files with its reason.
 * @param {Page} page
 */
async function refuseByPolicy(page) {
  const [apiVersion, metadata] = ["admissionregistration.k8s.io/v1", { name: "no-exec" }];
  const rule = {
    apiGroups: [""],
    apiVersions: ["v1"],
    operations: ["CONNECT"],
    resources: ["pods/exec"],
  };
  const validations = [{ expression: "false", message: "closed by policy" }];
  await cluster.apply(
    {
      apiVersion,
      kind: "ValidatingAdmissionPolicy",
      metadata,
      spec: { matchConstraints: { resourceRules: [rule] }, validations },
    },
    {
      apiVersion,
      kind: "ValidatingAdmissionPolicyBinding",
      metadata,
      spec: { policyName: "no-exec", validationActions: ["Deny"] },
    },
  );
  await open(page, `#/pods/default/${pods[1]}?tab=terminal`, "closed by policy");
  await open(page, `#/tasks/default/${pods[0]}?tab=files`, "closed by policy");
}

/**
 * A CronJob is run and suspended, and several rows get one action.
 * @param {Page} page
 */
async function actOnObjects(page) {
  await open(page, "#/cronjobs/default/report?tab=jobs", "No Jobs");
  await act(page, "Run now");
  await link(page, /^report-manual-/).click();
  await link(page, "Logs").click();
  await shows(page.getByRole("log"), /^report-manual-\S+ done$/);
  await go(page, "#/cronjobs/default/report");
  await act(page, "Suspend");
  assert.equal(await field("cronjob/report", ".spec.suspend"), "true");
  await act(page, "Resume");
  assert.equal(await field("cronjob/report", ".spec.suspend"), "false");

  const dialog = page.getByRole("dialog");
  /** @type {(label: string, summary: string, replicas?: string) => Promise<void>} */
  const actOnAll = async (label, summary, replicas) => {
    await page.getByLabel("Select all rows").check();
    await shows(page.getByRole("main"), "2 selected");
    await button(page, label).click();
    if (replicas) await dialog.getByLabel("Replicas").fill(replicas);
    await button(dialog, label).click();
    await shows(dialog, summary);
  };
  await cluster.stoa(["rollout", "pause", "deployment/shop"]);
  await open(page, "#/deployments?namespace=default", "1–2 of 2");
  await actOnAll("Restart", "1 accepted, 1 failed");
  await shows(dialog, /idle\s*Accepted.*shop\s*Failed\s*It is paused/);
  await button(dialog, "Close").click();
  await shows(page.getByRole("main"), "1 selected");
  await actOnAll("Scale", "2 accepted, 0 failed", "1");
  assert.equal(await field("deployments", ".items[*].spec.replicas"), "1 1");
  await button(dialog, "Close").click();
  await actOnAll("Delete", "2 accepted, 0 failed");
  await button(dialog, "Close").click();
  await shows(page.getByRole("main"), "No Deployments");
}

/**
 * An agent's page has its use and its loaded images.
 * @param {Page} page
 */
async function showAgent(page) {
  await loadEmptyImage("app:dev");
  await open(page, "#/agents/a1", "Conditions");
  await shows(region(page, "Loaded images"), "docker.io/library/app:dev");
  await shows(region(page, "Resources"), /Memory allocated.*Used on its host/);
}

/** @param {string} name */
async function loadEmptyImage(name) {
  const dir = mkdtempSync(join(tmpdir(), "stoa-image-"));
  const layer = Buffer.alloc(1024);
  const rootfs = {
    type: "layers",
    diff_ids: [`sha256:${createHash("sha256").update(layer).digest("hex")}`],
  };
  const architecture = process.arch === "x64" ? "amd64" : process.arch;
  const files = {
    "layer.tar": layer,
    "config.json": JSON.stringify({ architecture, os: "linux", config: {}, rootfs }),
    "manifest.json": JSON.stringify([
      { Config: "config.json", RepoTags: [name], Layers: ["layer.tar"] },
    ]),
  };
  for (const [file, content] of Object.entries(files)) writeFileSync(join(dir, file), content);
  execFileSync("tar", ["-cf", "image.tar", ...Object.keys(files)], { cwd: dir });
  await cluster
    .stoa(["image", "load", join(dir, "image.tar")])
    .finally(() => rmSync(dir, { recursive: true }));
}
