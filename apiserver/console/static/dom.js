// Builds and updates DOM nodes. A string only ever becomes a text node or an attribute's value.

/** @typedef {Node | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | readonly (Leaf | readonly (Leaf | readonly Leaf[])[])[]} Child */

/**
 * Attributes by their HTML names. `true` sets an empty one; `false`, `null` and `undefined` set
 * none. `onclick` and the like take a listener. `style` takes CSS properties by their CSS names.
 * `key` identifies an element among its siblings for {@link update}.
 * @typedef {Record<string, unknown> | null} Props
 */

/** Control characters other than tab and newline, and those that reorder or break a line. */
const INVISIBLE = /[^\P{Cc}\t\n]|[\p{Bidi_Control}\u200b\u2028\u2029\ufeff]/gu;

/** @type {WeakMap<Node, Map<string, EventListener>>} */
const listeners = new WeakMap();

/**
 * The list under the pointer: the `rows` that keep their places, and the `latest` ones in their order.
 * @type {{list: Element, rows: Node[], latest: Node[]} | null}
 */
let held = null;

/** @type {(href: string) => boolean} */
let isLinkOffered = () => true;

/**
 * Replaces each control character with its code, such as `\u202e`.
 * @param {string} value
 */
export function visible(value) {
  return value.replace(INVISIBLE, (c) => `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

/**
 * A user's text, isolated so that its direction does not reorder what is around it.
 * @param {unknown} value
 */
export function text(value) {
  return h("bdi", null, asString(value));
}

/**
 * Marks an integer above 2^53, which `JSON.parse` may have rounded.
 * @param {unknown} value
 */
export function asString(value) {
  const isRounded = Number.isInteger(value) && !Number.isSafeInteger(value);
  return isRounded ? `about ${value}` : String(value ?? "");
}

/**
 * An HTML element. String children pass through {@link visible}.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Props} [props]
 * @param {Child[]} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export function h(tag, props, ...children) {
  return fill(document.createElement(tag), props, children);
}

/**
 * An SVG element.
 * @template {keyof SVGElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Props} [props]
 * @param {Child[]} children
 * @returns {SVGElementTagNameMap[Tag]}
 */
export function svg(tag, props, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), props, children);
}

/**
 * Makes `parent`'s content equal to `children`, and keeps the nodes that are already there, so
 * that a live update keeps focus, selection and scroll position. The new nodes may be discarded:
 * keep no reference to them, and mount components that hold state outside of `parent`.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function update(parent, ...children) {
  const focused = document.activeElement;
  const hadFocus = parent.contains(focused);
  patchChildren(parent, nodes(children));
  if (!hadFocus || document.activeElement === focused) return;
  // Moving an element blurs it. If it is gone, the keyboard continues from nearby.
  const target = focused?.isConnected ? focused : parent.closest("[tabindex]");
  if (target instanceof HTMLElement) target.focus({ preventScroll: true });
}

/**
 * Makes {@link update} keep the order of one list's keyed rows. New rows go to its end, and removed
 * ones stay with the class `stale`. The list that was held before gets its latest rows.
 * @param {Element | null} list
 */
export function holdRows(list) {
  const previous = held?.list === list ? null : held;
  const rows = [...(list?.childNodes ?? [])];
  held = list && { list, rows, latest: held?.list === list ? held.latest : rows };
  if (previous) arrange(previous.list, previous.latest);
}

/**
 * Makes each link that `isOffered` rejects plain text, in the document and in elements built later.
 * @param {(href: string) => boolean} isOffered
 */
export function filterLinks(isOffered) {
  isLinkOffered = isOffered;
  for (const link of document.querySelectorAll("a[href], a[data-href]")) {
    setHref(link, link.getAttribute("href") ?? link.getAttribute("data-href") ?? "");
  }
}

/**
 * @param {Element} link
 * @param {string} href
 */
function setHref(link, href) {
  const isOffered = isLinkOffered(href);
  link.removeAttribute(isOffered ? "data-href" : "href");
  link.setAttribute(isOffered ? "href" : "data-href", href);
}

/**
 * @param {Child[]} children
 * @returns {Node[]}
 */
function nodes(children) {
  return children.flat(3).flatMap((child) => {
    if (child === false || child === null || child === undefined || child === "") return [];
    return child instanceof Node ? child : document.createTextNode(visible(String(child)));
  });
}

/**
 * @template {HTMLElement | SVGElement} E
 * @param {E} element
 * @param {Props | undefined} props
 * @param {Child[]} children
 */
function fill(element, props, children) {
  for (const [name, value] of Object.entries(props ?? {})) {
    if (value === false || value === null || value === undefined) continue;
    if (name.startsWith("on")) {
      listen(element, name.slice(2), /** @type {EventListener} */ (value));
    } else if (name === "href") {
      setHref(element, String(value));
    } else if (name === "style") {
      for (const [property, setting] of Object.entries(value)) {
        element.style.setProperty(property, String(setting));
      }
    } else {
      const setting = value === true ? "" : String(value);
      const isLabel = name === "title" || name === "aria-label";
      element.setAttribute(
        name === "key" ? "data-key" : name,
        isLabel ? visible(setting) : setting,
      );
    }
  }
  for (const node of nodes(children)) element.append(node);
  return element;
}

/**
 * @param {Element} element
 * @param {string} type
 * @param {EventListener} listener
 */
function listen(element, type, listener) {
  listeners.set(element, (listeners.get(element) ?? new Map()).set(type, listener));
  element.addEventListener(type, listener);
}

/** @param {Node} node */
function keyOf(node) {
  return node instanceof Element ? node.getAttribute("data-key") : null;
}

/**
 * @param {Element} parent
 * @param {Node[]} wanted
 */
function patchChildren(parent, wanted) {
  const current = [...parent.childNodes];
  const keyed = new Map(current.map((node) => [keyOf(node), node]));
  const unkeyed = current.filter((node) => keyOf(node) === null).values();
  const result = wanted.map((node) => {
    const key = keyOf(node);
    const old = key === null ? unkeyed.next().value : keyed.get(key);
    keyed.delete(key);
    return old?.nodeName === node.nodeName ? patch(old, node) : node;
  });
  if (held?.list !== parent) return arrange(parent, result);

  held.latest = result;
  for (const row of held.rows) {
    if (row instanceof Element) row.classList.toggle("stale", !result.includes(row));
  }
  arrange(parent, [...new Set([...held.rows, ...result])]);
}

/**
 * Makes these the children of `parent`, and moves no node that is in its place.
 * @param {Element} parent
 * @param {Node[]} children
 */
function arrange(parent, children) {
  const kept = new Set(children);
  for (const node of [...parent.childNodes]) if (!kept.has(node)) node.remove();
  let next = parent.firstChild;
  for (const node of children) {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/**
 * @param {Node} old
 * @param {Node} wanted
 */
function patch(old, wanted) {
  if (!(old instanceof HTMLElement || old instanceof SVGElement) || !(wanted instanceof Element)) {
    if (old.nodeValue !== wanted.nodeValue) old.nodeValue = wanted.nodeValue;
    return old;
  }
  for (const name of old.getAttributeNames()) {
    // The user opened the <details>.
    if (name !== "open" && !wanted.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (old.getAttribute(name) === value) continue;
    // The content security policy allows CSSOM, but not the attribute.
    if (name === "style") old.style.cssText = value;
    else old.setAttribute(name, value);
  }
  if (old instanceof HTMLInputElement) old.checked = old.defaultChecked;
  for (const [type, listener] of listeners.get(old) ?? []) old.removeEventListener(type, listener);
  listeners.delete(old);
  for (const [type, listener] of listeners.get(wanted) ?? []) listen(old, type, listener);
  patchChildren(old, [...wanted.childNodes]);
  return old;
}
