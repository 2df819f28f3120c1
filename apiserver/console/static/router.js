// The console's URLs, which are all in the fragment:
//   #/                          the overview
//   #/TYPE?namespace=NS&...     a list
//   #/TYPE/[NS/]NAME?tab=TAB    an object
// TYPE is a plural or a kind, with its group where that is ambiguous: `tasks`, `Deployment.apps`.

/** @typedef {Record<string, string | number | null | undefined>} Params empty values are omitted */

/** @param {Params} params */
export function query(params) {
  const pairs = Object.entries(params).map(([name, value]) => [name, String(value ?? "")]);
  const encoded = String(new URLSearchParams(pairs.filter(([, value]) => value !== "")));
  return encoded && `?${encoded}`;
}

/**
 * @param {(string | null | undefined)[]} segments
 * @param {Params} [params]
 */
export function link(segments, params = {}) {
  const path = segments.flatMap((segment) => (segment ? encodeURIComponent(segment) : []));
  return `#/${path.join("/")}${query(params)}`;
}

/**
 * The URL of a list, such as `listLink("tasks", {fieldSelector: "status.phase=Pending"})`.
 * @param {string} type
 * @param {Params} [params] `namespace`, `search`, `labelSelector`, `fieldSelector`, `sortBy`, `order`
 */
export function listLink(type, params) {
  return link([type], params);
}

/**
 * The URL of an object's page, such as `objectLink("tasks", "default", "web", {tab: "why"})`.
 * @param {string} type
 * @param {string | null | undefined} namespace
 * @param {string} name
 * @param {Params} [params]
 */
export function objectLink(type, namespace, name, params) {
  return link([type, namespace, name], params);
}

/**
 * The URL of the object that an owner reference or an event names.
 * @param {{apiVersion?: string, kind?: string, namespace?: string, name?: string}} reference
 */
export function referenceLink({ apiVersion = "", kind = "", namespace, name = "" }) {
  const group = apiVersion.slice(0, Math.max(apiVersion.indexOf("/"), 0));
  return objectLink(group ? `${kind}.${group}` : kind, namespace, name);
}

/** The decoded path and parameters of the current URL. */
export function currentRoute() {
  return parseRoute(location.hash);
}

/** @param {string} fragment with its `#` */
export function parseRoute(fragment) {
  const [path = "", ...rest] = fragment.slice(1).split("?");
  const segments = path.split("/").filter(Boolean).map(decode);
  return { segments, params: Object.fromEntries(new URLSearchParams(rest.join("?"))) };
}

/**
 * The current URL with some parameters changed.
 * @param {Params} changes
 */
export function linkWith(changes) {
  const { segments, params } = currentRoute();
  return link(segments, { ...params, ...changes });
}

/**
 * Records a page's state in the URL, without a history entry and without building the page again.
 * @param {Params} changes
 */
export function replaceParams(changes) {
  history.replaceState(null, "", linkWith(changes));
}

/**
 * Goes to the current page with some parameters changed.
 * @param {Params} changes
 */
export function navigateWith(changes) {
  location.hash = linkWith(changes);
}

/**
 * Calls `listener` with the URL's parameters now, and again when they change.
 * @param {AbortSignal} signal
 * @param {(params: Record<string, string>) => void} listener
 */
export function followParams(signal, listener) {
  const notify = () => listener(currentRoute().params);
  addEventListener("hashchange", notify, { signal });
  notify();
}

/** @param {string} segment */
function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}
