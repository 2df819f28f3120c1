// Finds what is on a page as a user does: by role and by visible name.

import { readFileSync } from "node:fs";

/** @typedef {import("playwright-core").Page} Page */

/**
 * Follows a URL of the console, as a link does.
 * @param {Page} page
 * @param {string} fragment
 */
export async function go(page, fragment) {
  await page.goto(new URL(fragment, page.url()).href);
}

/**
 * @param {Page} page
 * @param {string} url
 * @param {string} token
 */
export async function signInWithToken(page, url, token) {
  await page.goto(url);
  await page.getByLabel("Token").fill(token);
  await button(page, "Sign in").click();
}

/** @typedef {Page | import("playwright-core").Locator} Scope */
/** @typedef {(scope: Scope, name: string | RegExp) => import("playwright-core").Locator} Finder */

/** @type {(role: Parameters<Page["getByRole"]>[0]) => Finder} */
const byRole = (role) => (scope, name) => scope.getByRole(role, { name, exact: true });

export const button = byRole("button");
export const heading = byRole("heading");
export const link = byRole("link");
export const region = byRole("region");

/**
 * Waits until an element shows a text.
 * @param {import("playwright-core").Locator} locator
 * @param {string | RegExp} hasText
 */
export function shows(locator, hasText) {
  return locator.filter({ hasText, visible: true }).first().waitFor();
}

/**
 * Opens a page, and waits until it shows a text and nothing on it is loading.
 * @param {Page} page
 * @param {string} fragment
 * @param {string | RegExp} text
 */
export async function open(page, fragment, text) {
  // The previous page stays until the next one is built, and may have the text too.
  const path = (/** @type {string} */ hash) => hash.replace(/^#\/?|\?.*/g, "");
  const isOther = path(new URL(page.url()).hash) !== path(fragment);
  const previous = isOther ? await page.$("main > *") : null;
  await go(page, fragment);
  await previous?.waitForElementState("hidden");
  await shows(page.getByRole("main"), text);
  await page.locator(".loading:not([hidden] *)").first().waitFor({ state: "detached" });
}

/**
 * Starts an action on an object's page, and confirms it.
 * @param {Page} page
 * @param {string} label
 * @param {Record<string, string>} [fields]
 */
export async function act(page, label, fields = {}) {
  await button(page.getByRole("group", { name: "Actions" }), label).click();
  const dialog = page.getByRole("dialog");
  for (const [name, value] of Object.entries(fields)) await dialog.getByLabel(name).fill(value);
  await button(dialog, label).click();
  await dialog.waitFor({ state: "detached" });
}

/**
 * Presses Download, and returns the file.
 * @param {Page} page
 * @param {Scope} [scope] has the button
 */
export async function download(page, scope = page) {
  const [file] = await Promise.all([
    page.waitForEvent("download"),
    button(scope, "Download").click(),
  ]);
  return { name: file.suggestedFilename(), content: readFileSync(await file.path(), "latin1") };
}

/**
 * The agent map, for a test that points at positions on it. Playwright converts a position to the
 * page's coordinates before it sends the events. So this removes what is above the map: the list
 * of problems changes its height whenever a response arrives, and would move another tile there.
 * @param {Page} page
 */
export async function mapForPointer(page) {
  const map = page.getByRole("application");
  await map.waitFor();
  await page.locator(".overview-grid").evaluate((grid) => {
    while (grid.previousSibling) grid.previousSibling.remove();
  });
  return map;
}

/**
 * The row of a table that has a link with this name.
 * @param {Page} page
 * @param {string | RegExp} name
 */
export function row(page, name) {
  return page.getByRole("row").filter({ has: link(page, name) });
}
