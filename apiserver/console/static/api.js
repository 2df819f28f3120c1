// The client of the API: requests, streams that reconnect, and the session that they use.

import { withDeadline } from "./api/deadline.js";
import { ApiError, failure, get, KEY_NAME, noResponse, request, setKey } from "./api/request.js";

export { ApiError, get, onSessionChange, request, sessionEnd } from "./api/request.js";
export { stream, streamText } from "./api/stream.js";

/**
 * @typedef {object} Session
 * @property {string} name its name in `stoa console --list`
 * @property {string} user
 * @property {string} [impersonatedBy]
 * @property {string} [clusterName]
 * @property {boolean} [isRenewable] whether requests renew its token at the OIDC provider
 * @property {string} creationTimestamp
 * @property {string} expirationTimestamp
 */

/**
 * @typedef {object} SelfNamespaces
 * @property {string[]} namespaces those in which the user may list something, sorted
 * @property {boolean} allNamespaces whether the user may list tasks or Pods across namespaces
 */

const SESSION_PATH = "/console/session";

/** Providers' tokens last at least a minute, and the server renews them after half their lifetime. */
const RENEWAL_INTERVAL_MS = 20_000;

/**
 * @param {AbortSignal} [signal]
 * @returns {Promise<SelfNamespaces>}
 */
export function selfNamespaces(signal) {
  return get("/apis/stoa.dev/v1/selfnamespaces", signal);
}

/**
 * Returns this browser's session, or `null` if it has none. Waits while the server is unavailable.
 * @returns {Promise<Session | null>}
 */
export async function session() {
  if (!localStorage.getItem(KEY_NAME)) return null;
  return await get(SESSION_PATH).catch((error) => {
    if (error instanceof ApiError && error.code === 401) return null;
    throw error;
  });
}

/**
 * Keeps sending requests, so that a page with only open streams gets its token renewed.
 * @param {AbortSignal} signal
 */
export function keepRenewed(signal) {
  const timer = setInterval(() => get(SESSION_PATH, signal).catch(() => {}), RENEWAL_INTERVAL_MS);
  signal.addEventListener("abort", () => clearInterval(timer));
}

/**
 * Starts a session. The server then ends the one that this browser had.
 * @param {{code: string} | {token: string} | {oidc: import("./api/oidc.js").OidcCode}} body a link's
 *   code, a bearer token, or the provider's code
 */
export async function signIn(body) {
  const headers = {
    "content-type": "application/json",
    "stoa-replaced-session-key": localStorage.getItem(KEY_NAME) ?? "",
  };
  const sent = withDeadline((signal) =>
    fetch(SESSION_PATH, { method: "POST", headers, body: JSON.stringify(body), signal }),
  );
  const response = await sent.catch(() => noResponse(null));
  if (!response.ok) throw await failure(response);
  setKey((await response.json()).key);
}

/** Ends the session on the server. */
export async function signOut() {
  await request("DELETE", SESSION_PATH);
  setKey(null);
}
