// The header's search for objects of all kinds by name. `/` and Ctrl+K move the focus to it.

import { get } from "../api.js";
import { mayAfterReview } from "../cluster/access.js";
import { findType, shortName } from "../cluster/discovery.js";
import { h, text, update } from "../dom.js";
import { number } from "../format.js";
import { icon } from "../icons.js";
import { restartable } from "../lifetime.js";
import { listLink, objectLink, query } from "../router.js";
import { errorState } from "../widgets.js";
import { qualifiedTitle } from "./navigation.js";

/**
 * @typedef {object} KindMatches
 * @property {string} group
 * @property {string} resource
 * @property {number} total
 * @property {{name: string, namespace?: string}[]} items the best matches
 */

/** A request is sent when the user has stopped typing for this long. */
const TYPING_DELAY_MS = 150;

/**
 * @param {import("../api.js").SelfNamespaces} access
 * @param {AbortSignal} signal
 */
export function searchBox(access, signal) {
  const nextSearch = restartable(signal);
  const list = h("div", { id: "matches", role: "listbox", "aria-label": "Matches" });
  const note = h("div", { class: "muted", role: "status" });
  const panel = h("div", { class: "card find-results", hidden: true }, list, note);
  const input = h("input", {
    role: "combobox",
    "aria-label": "Find by name",
    "aria-controls": list.id,
    "aria-expanded": "false",
    "aria-keyshortcuts": "/ Control+K",
    placeholder: "Find by name",
    autocomplete: "off",
    spellcheck: "false",
  });
  const setOpen = (/** @type {boolean} */ isOpen) => {
    panel.hidden = !isOpen;
    input.ariaExpanded = String(isOpen);
  };
  /** Settles when the list is that of the text. @type {Promise<unknown>} */
  let loaded = Promise.resolve();
  const search = async () => {
    const [name, searchSignal] = [input.value.trim(), nextSearch()];
    if (name) await new Promise((resolve) => setTimeout(resolve, TYPING_DELAY_MS));
    const found = await results(name, access, searchSignal).catch((error) => ({
      groups: [],
      remark: errorState(error),
    }));
    if (searchSignal.aborted) return;
    update(list, found.groups);
    update(note, found.remark);
    list.hidden = found.groups.length === 0;
    setOpen(name !== "");
    activate(input, list, () => 0);
  };
  for (const event of ["input", "focus"]) input.addEventListener(event, () => (loaded = search()));
  input.addEventListener("blur", () => {
    nextSearch();
    setOpen(false);
  });
  input.addEventListener("keydown", async (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) event.preventDefault();
    if (step) activate(input, list, (at) => at + step);
    if (event.key === "Escape") input.blur();
    if (event.key !== "Enter" || event.isComposing) return;
    await loaded;
    if (!panel.hidden) list.querySelector("[aria-selected=true]")?.closest("a")?.click();
  });
  // The field keeps the focus, or the list would close before the click.
  panel.addEventListener("mousedown", (event) => event.preventDefault());
  list.addEventListener("click", () => Object.assign(input, { value: "" }).blur());
  addEventListener("keydown", (event) => focusOnShortcut(event, input), { signal });
  const hint = h("kbd", { "aria-hidden": "true" }, "/");
  return h("div", { class: "find", role: "search" }, icon("search"), input, hint, panel);
}

/**
 * @param {KeyboardEvent} event
 * @param {HTMLInputElement} input
 */
function focusOnShortcut(event, input) {
  const { key, ctrlKey, metaKey, target } = event;
  const isTyping =
    target instanceof Element && target.closest("input, textarea, select, .terminal");
  const isShortcut = ctrlKey || metaKey ? key === "k" : key === "/" && !isTyping;
  if (!isShortcut || event.defaultPrevented || document.querySelector("dialog")) return;
  event.preventDefault();
  input.focus();
  input.select();
}

/**
 * Marks the option that Enter opens.
 * @param {HTMLInputElement} input
 * @param {HTMLElement} list
 * @param {(current: number) => number} choose
 */
function activate(input, list, choose) {
  const options = [...list.querySelectorAll("[role=option]")];
  const current = options.findIndex(({ ariaSelected }) => ariaSelected === "true");
  const active = options.at(choose(current) % options.length);
  for (const option of options) option.ariaSelected = String(option === active);
  input.setAttribute("aria-activedescendant", active?.id ?? "");
  active?.scrollIntoView({ block: "nearest" });
}

/**
 * @param {string} name
 * @param {import("../api.js").SelfNamespaces} access
 * @param {AbortSignal} signal
 */
async function results(name, access, signal) {
  if (!name) return { groups: [], remark: "" };
  /** @type {{kinds: KindMatches[], complete: boolean}} */
  const { kinds, complete } = await get(`/apis/stoa.dev/v1/search${query({ name })}`, signal);
  const [, named, search] = /^(?:([^/]*)\/)?(.*)$/s.exec(name) ?? [];
  const groups = kinds.map(async ({ group, resource, total, items }, at) => {
    const type = await findType(`${resource}.${group}`);
    if (!type) return null;
    /** @type {(id: number | string, href: string, ...label: import("../dom.js").Child[]) => HTMLElement} */
    const option = (id, href, ...label) =>
      h("a", { id: `match-${at}-${id}`, role: "option", tabindex: -1, href }, ...label);
    const options = items.map(async ({ namespace, name }, index) => {
      const place = namespace && [" ", h("span", { class: "muted" }, text(namespace))];
      // A user who may only list the object sees its row.
      const href = (await mayAfterReview("get", type.id, namespace, name))
        ? objectLink(shortName(type), namespace, name)
        : listLink(shortName(type), { namespace, search: name });
      return option(index, href, text(name), place);
    });
    const namespace = named || (access.allNamespaces ? "" : items[0].namespace);
    const all = listLink(shortName(type), { namespace, search });
    const more = total > items.length && option("all", all, `See all ${number(total)}…`);
    const title = h("p", { "aria-hidden": "true" }, qualifiedTitle(type));
    const props = { role: "group", "aria-label": qualifiedTitle(type) };
    return h("div", props, title, await Promise.all(options), more);
  });
  const none = kinds.length === 0 ? "No object that you may list has this in its name." : "";
  const partial = "There may be more. Type NAMESPACE/NAME to look in one namespace.";
  return { groups: await Promise.all(groups), remark: complete ? none : partial };
}
