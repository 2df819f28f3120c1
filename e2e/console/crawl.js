// Follows the links and tabs that a user is shown, and records the refusals that she meets.

import { becomes } from "./fixture.js";
import { go, heading } from "./locators.js";

/** @typedef {import("playwright-core").Page} Page */

/** It sends no request. Between two pages of one object, it shows that the first has gone. */
const NO_PAGE = "#/pods/none";

const REFUSAL = /(forbidden|cannot (get|list|watch|create)|Cannot show this page).{0,200}/i;

/**
 * Signs in, and opens one page of each shape of URL that can be reached from the overview.
 * @param {Page} page
 * @param {() => Promise<unknown>} signIn
 * @param {RegExp} [followed] matches the shapes to open
 * @returns {Promise<{shapes: string[], refusals: string[], buttons: string[]}>} `buttons` has the
 *   names of all buttons and checkboxes of the pages
 */
export async function crawl(page, signIn, followed = /^/) {
  const { pending, refusals } = followRequests(page);
  await signIn();
  await heading(page, "Overview").waitFor();

  const buttons = new Set();
  const hrefs = new Map([[shapeOf("#/"), "#/"]]);
  // The iterator also returns the entries that are added meanwhile.
  for (const href of hrefs.values()) {
    await go(page, NO_PAGE);
    await page.waitForFunction(() => document.title.startsWith("Cannot show"));
    await go(page, href);
    await page.waitForFunction(isLoaded);
    await becomes(async () => [...pending.values()], []);

    const shown = await page.evaluate(readPage);
    const [refusal] = REFUSAL.exec(shown.text) ?? [];
    if (refusal) refusals.push(`${href} shows: ${refusal}`);
    for (const name of shown.buttons) buttons.add(name);
    for (const link of shown.links) {
      const shape = shapeOf(link);
      if (followed.test(shape) && !hrefs.has(shape)) hrefs.set(shape, link);
    }
  }
  return { shapes: [...hrefs.keys()], refusals, buttons: [...buttons].sort() };
}

/**
 * Such as `tasks`, `tasks/NAME` or `tasks/NAME?logs`. Other parameters only filter or sort.
 * @param {string} href
 */
function shapeOf(href) {
  const [path = "", search] = href.slice("#/".length).split("?");
  const [type = "", ...names] = path.split("/");
  const params = new URLSearchParams(search);
  // An array's index has a page of its own.
  const tab = params.has("index") ? "index" : params.get("tab");
  // These two tabs are the same for every kind.
  if (tab === "yaml" || tab === "events")
    return `*${names.length > 1 ? "/NAMESPACE" : ""}/NAME?${tab}`;
  return `${type.split(".")[0]}${names.length > 0 ? "/NAME" : ""}${tab ? `?${tab}` : ""}`;
}

/** @param {Page} page */
function followRequests(page) {
  /** The URLs of the requests and streams that have no status yet. @type {Map<object, string>} */
  const pending = new Map();
  /** @type {string[]} */
  const refusals = [];
  /** @type {(request: {url: () => string}, isRefused: boolean) => void} */
  const settle = (request, isRefused) => {
    if (pending.delete(request) && isRefused) refusals.push(`403 for ${request.url()}`);
  };
  page.on("request", (request) => pending.set(request, request.url()));
  page.on("response", (response) => settle(response.request(), response.status() === 403));
  page.on("requestfailed", (request) => settle(request, false));
  page.on("websocket", (socket) => {
    pending.set(socket, socket.url());
    // The first message of a stream is its status code.
    socket.once("framereceived", ({ payload }) => settle(socket, String(payload) === "403"));
    socket.once("close", () => settle(socket, false));
  });
  return { pending, refusals };
}

/** Runs in the page. */
function isLoaded() {
  const isBuilt = !document.querySelector("main")?.textContent.includes("There is no such page");
  const panel = document.querySelector(".tabs + *");
  const isLoading = document.querySelector(".loading:not([hidden] *)");
  return isBuilt && !isLoading && panel?.hasChildNodes() !== false;
}

/** Runs in the page. */
function readPage() {
  const all = (/** @type {string} */ selector) =>
    [...document.querySelectorAll(selector)].filter((element) => !element.closest("[hidden]"));
  const controls = all("main button, main [type=checkbox][aria-label]");
  return {
    text: document.querySelector("main")?.textContent ?? "",
    links: all("a[href^='#/']").map((link) => link.getAttribute("href") ?? ""),
    buttons: controls.map((control) => control.ariaLabel ?? control.textContent),
  };
}
