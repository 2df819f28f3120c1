// What surrounds every page: the sidebar, the top bar and the connection banner.

import { selfNamespaces, signOut } from "../api.js";
import { onRulesChange } from "../cluster/access.js";
import { h, text, update } from "../dom.js";
import { dateTime } from "../format.js";
import { icon } from "../icons.js";
import { currentRoute, link, linkWith } from "../router.js";
import { button, errorState, select } from "../widgets.js";
import { navigation } from "./navigation.js";
import { outageBanner } from "./outage_banner.js";
import { mayOpen } from "./page_access.js";
import { searchBox } from "./search.js";
import { themePicker } from "./theme.js";

/**
 * `setLocation` marks the current page. Its `namespace` is null on a page that has no use for one;
 * the earlier choice then stays.
 * @param {{user: import("../api.js").Session, access: import("../api.js").SelfNamespaces}} options
 * @param {AbortSignal} signal
 */
export function frame({ user, access }, signal) {
  let section = "";
  let namespace = access.allNamespaces ? "" : (access.namespaces[0] ?? "");
  const main = h("main", { tabindex: -1 });
  const nav = h("nav", { id: "navigation", "aria-label": "Main" });
  const tools = h("div", { class: "tools" });
  const apply = h(
    "a",
    { class: "button primary apply", "aria-label": "Apply a file", hidden: true },
    icon("upload"),
    h("span", null, "Apply a file"),
  );
  const setOpen = (/** @type {boolean} */ isOpen) =>
    menu.setAttribute("aria-expanded", String(isOpen));
  const menu = h(
    "button",
    {
      class: "menu",
      "aria-label": "Menu",
      "aria-controls": nav.id,
      "aria-expanded": "false",
      onclick: () => setOpen(menu.ariaExpanded !== "true"),
    },
    icon("menu"),
  );
  nav.addEventListener("click", () => setOpen(false));

  const render = () => {
    update(nav, navigation(section, namespace));
    const names = [...new Set([...access.namespaces, namespace])].filter(Boolean);
    const options = [
      ...(access.allNamespaces ? [["", "All namespaces"]] : []),
      ...names.map((name) => [name]),
    ];
    apply.href = link(["apply"], { namespace });
    apply.hidden = !mayOpen(apply.hash);
    update(tools, options.length > 0 && select("Namespace", options, namespace, chooseNamespace));
  };
  const chooseNamespace = (/** @type {string} */ chosen) => {
    namespace = chosen;
    const [first, ...names] = currentRoute().segments;
    location.hash =
      names.length > 0 ? link([first], { namespace }) : linkWith({ namespace, page: null });
    render();
  };
  // Namespaces may have been created since. If this fails, the old list stays.
  const refresh = async () => {
    Object.assign(access, await selfNamespaces(signal).catch(() => null));
    render();
  };
  tools.addEventListener("pointerenter", refresh);
  tools.addEventListener("focusin", refresh);
  onRulesChange(() => main.hasChildNodes() && render(), signal);

  const skip = button("Skip to content", () => main.focus(), { class: "skip" });
  const header = h(
    "header",
    { class: "top" },
    skip,
    menu,
    brand(user),
    tools,
    searchBox(access, signal),
    apply,
    userMenu(user),
    outageBanner(signal),
  );
  return {
    elements: [header, nav, main],
    main,
    /** The namespace of a URL that names none; empty for all. */
    defaultNamespace: () => (access.allNamespaces ? "" : namespace),
    setLocation(/** @type {{section: string, namespace: string | null}} */ place) {
      section = place.section;
      namespace = place.namespace ?? namespace;
      render();
    },
  };
}

/** @param {import("../api.js").Session} session */
export function clusterName(session) {
  return session.clusterName || location.host;
}

/** @param {import("../api.js").Session} session */
function brand(session) {
  const name = clusterName(session);
  return h(
    "a",
    { class: "brand", href: "#/", title: `Cluster ${name}` },
    h("img", { src: "logo.svg", alt: "" }),
    h("div", null, h("span", null, "Stoa "), h("small", null, text(name))),
  );
}

/** @param {import("../api.js").Session} session */
function userMenu({ user, impersonatedBy, expirationTimestamp }) {
  const problem = h("div");
  const leave = () => signOut().catch((error) => update(problem, errorState(error)));
  const panel = h(
    "div",
    { id: "account", class: "card account", popover: true },
    h("p", null, "Signed in as ", h("strong", null, text(user))),
    impersonatedBy && h("p", null, "Impersonated by ", text(impersonatedBy)),
    h("p", { class: "muted" }, `Until ${dateTime(expirationTimestamp)}`),
    themePicker(),
    button("Sign out", leave),
    problem,
  );
  const props = { class: "user", popovertarget: panel.id, "aria-label": `Account: ${user}` };
  return [h("button", props, icon("user"), h("span", null, text(user))), panel];
}
