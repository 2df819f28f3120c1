// Starts the console: signs in, builds the frame, and shows the page of the current URL.

import { waitForQuorum } from "./api/connection.js";
import { hasOidcResponse } from "./api/oidc.js";
import { keepRenewed, onSessionChange, selfNamespaces, session } from "./api.js";
import { findType } from "./cluster/discovery.js";
import { h, visible } from "./dom.js";
import { FOREVER, restartable } from "./lifetime.js";
import { loginPage } from "./login.js";
import { kindsPage } from "./pages/kinds.js";
import { listPage } from "./pages/list.js";
import { overviewPage } from "./pages/overview.js";
import { keepPointerTarget } from "./pointer.js";
import { currentRoute, replaceParams } from "./router.js";
import { clusterName, frame } from "./shell/frame.js";
import { outageBanner } from "./shell/outage_banner.js";
import { guardLinks, loadAccess } from "./shell/page_access.js";
import { applyTheme } from "./shell/theme.js";
import { button, emptyState, errorState, refreshAges } from "./widgets.js";

/** @typedef {import("./api.js").SelfNamespaces} SelfNamespaces */

/** These pages are half of all files, so they load when the first page has had time to appear. */
const LATER_PAGES = {
  apply: () => import("./pages/apply.js"),
  object: () => import("./pages/object.js"),
  schedule: () => import("./pages/schedule.js"),
};
const LATER_PAGES_DELAY_MS = 1500;

const nextSession = restartable(FOREVER);

applyTheme();
setInterval(refreshAges, 1000);
onSessionChange(start, FOREVER);
addEventListener("hashchange", () => currentRoute().segments[0] === "login" && start());
start();
// A failure is reported when the page is opened.
const loadLaterPages = () => Promise.allSettled(Object.values(LATER_PAGES).map((load) => load()));
setTimeout(loadLaterPages, LATER_PAGES_DELAY_MS);

/** Shows the sign-in page or the console, depending on the session. */
async function start() {
  const signal = nextSession();
  // The requests below wait for the end of an outage.
  document.body.prepend(outageBanner(signal));
  try {
    const isSigningIn = currentRoute().segments[0] === "login" || hasOidcResponse();
    const user = isSigningIn ? null : await session();
    const access = user && (await selfNamespaces(signal));
    if (signal.aborted) return;
    if (user && access) return run(user, access, signal);
    document.title = "Sign in · Stoa";

    const page = await loginPage({ onSignedIn: start }, signal);
    document.body.replaceChildren(h("main", null, page));
  } catch (error) {
    if (signal.aborted) return;
    const card = h(
      "main",
      { class: "login card stack" },
      errorState(error),
      button("Try again", start),
    );
    document.body.replaceChildren(card);
  }
}

/**
 * @param {import("./api.js").Session} user
 * @param {SelfNamespaces} access
 * @param {AbortSignal} signal
 */
function run(user, access, signal) {
  const { elements, main, defaultNamespace, setLocation } = frame({ user, access }, signal);
  guardLinks(defaultNamespace, signal);
  document.body.replaceChildren(...elements);
  keepPointerTarget(main, signal);
  if (user.isRenewable) keepRenewed(signal);
  const nextPage = restartable(signal);
  let shown = "";
  const navigate = async (/** @type {Event | null} */ event) => {
    const { segments, params } = currentRoute();
    // The path of an object has its namespace, if it has one.
    const named = segments.length === 3 ? segments[1] : params.namespace;
    const namespace = named || defaultNamespace();
    // A page follows its other parameters itself.
    const page = JSON.stringify([segments, namespace]);
    if (page === shown) return;
    shown = page;
    const pageSignal = nextPage();
    const built = await buildPage({ segments, namespace, access }, pageSignal).catch((error) =>
      // A browser does not request a module again that has failed to load.
      failedPage(
        errorState(error),
        button("Try again", () => location.reload()),
      ),
    );
    if (pageSignal.aborted) return;
    if (built.isScoped && namespace) replaceParams({ namespace });
    setLocation({ section: built.section, namespace: built.isScoped || named ? namespace : null });
    main.replaceChildren(built.element);
    const title = main.querySelector("h1")?.textContent;
    document.title = visible(`${title} · ${clusterName(user)} · Stoa`);
    // The namespace picker keeps the focus, so that the arrow keys can step through it.
    if (event && !(document.activeElement instanceof HTMLSelectElement)) main.focus();
    scrollTo(0, 0);
  };
  addEventListener("hashchange", navigate, { signal });
  navigate(null);
}

/**
 * `section` is the page's entry in the navigation. `isScoped` says that the namespace applies.
 * @param {{segments: string[], namespace: string, access: SelfNamespaces}} route
 * @param {AbortSignal} signal
 * @returns {Promise<{element: HTMLElement, section: string, isScoped?: boolean}>}
 */
async function buildPage({ segments: [first = "", ...names], namespace, access }, signal) {
  await loadAccess(namespace);
  signal.throwIfAborted();
  const scoped = (/** @type {HTMLElement} */ element) => ({
    element,
    section: first,
    isScoped: true,
  });
  if (first === "") return scoped(overviewPage({ namespace }, signal));
  if (first === "kinds") return scoped(await kindsPage({ namespace }));
  if (first === "apply") {
    const { applyPage } = await LATER_PAGES.apply().catch(reloadAfterOutage);
    signal.throwIfAborted();
    return scoped(applyPage({ namespace }, signal));
  }
  if (first === "schedule") {
    const { schedulePage } = await LATER_PAGES.schedule().catch(reloadAfterOutage);
    signal.throwIfAborted();
    return scoped(schedulePage({ namespace }, signal));
  }
  const type = await findType(first);
  signal.throwIfAborted();
  const name = names.at(-1);
  if (!type || names.length > 2 || (type.namespaced && names.length === 1)) {
    const hint = h("a", { href: "#/kinds" }, "See the kinds of objects in this cluster");
    return failedPage(emptyState("There is no such page", hint));
  }
  if (name === undefined) {
    const element = listPage({ type, namespace }, signal);
    return { element, section: type.id, isScoped: type.namespaced };
  }
  // The events of a cluster-scoped object are in `default`.
  const eventAccess = !type.namespaced && loadAccess("default");
  const [{ objectPage }] = await Promise.all([
    LATER_PAGES.object().catch(reloadAfterOutage),
    eventAccess,
  ]);
  signal.throwIfAborted();
  const own = (type.namespaced && names[0]) || "";
  const scope = access.allNamespaces ? "" : namespace;
  return { element: objectPage({ type, namespace: own, name, scope }, signal), section: type.id };
}

/**
 * A module that an outage has kept from loading needs a new document.
 * @param {unknown} error
 * @returns {Promise<never>}
 */
async function reloadAfterOutage(error) {
  const { hash } = location;
  const wasOutage = await waitForQuorum(0);
  if (wasOutage && location.hash === hash) location.reload();
  throw error;
}

/** @param {HTMLElement[]} content */
function failedPage(...content) {
  const element = h("div", { class: "stack" }, h("h1", null, "Cannot show this page"), content);
  return { element, section: "none", isScoped: false };
}
