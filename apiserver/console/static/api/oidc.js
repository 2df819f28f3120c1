// The page's part of signing in at an OpenID Connect provider: the code flow with PKCE.

import { ApiError, get } from "./request.js";

/**
 * @typedef {object} OidcProvider
 * @property {string} endpoint
 * @property {string} clientId
 * @property {string} scope
 * @property {string[][]} [params] further query parameters, as names and values
 */

/** @typedef {{code: string, verifier: string, redirectUri: string}} OidcCode */

/** What this tab remembers while it shows the provider's page. */
const ATTEMPT_KEY = "stoa-oidc-attempt";

const REDIRECT_URI = `${location.origin}/console/`;

/**
 * @param {AbortSignal} signal
 * @returns {Promise<OidcProvider | null>}
 */
export function oidcProvider(signal) {
  return get("/console/oidc", signal);
}

/**
 * Leaves for the provider's page.
 * @param {OidcProvider} provider
 */
export async function startOidc({ endpoint, clientId, scope, params: further = [] }) {
  const [state, verifier] = [randomText(), randomText()];
  const hash = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(verifier));
  const challenge = base64Url(new Uint8Array(hash));
  sessionStorage.setItem(ATTEMPT_KEY, JSON.stringify({ state, verifier, route: location.hash }));
  const url = new URL(endpoint);
  // The later ones win, so no flag can replace the state or the challenge.
  const params = [
    ...further,
    ["response_type", "code"],
    ["client_id", clientId],
    ["redirect_uri", REDIRECT_URI],
    ["scope", scope],
    ["state", state],
    ["nonce", challenge],
    ["code_challenge", challenge],
    ["code_challenge_method", "S256"],
  ];
  for (const [name = "", value = ""] of params) url.searchParams.set(name, value);
  location.assign(url);
}

/** Whether the provider has just sent the user back. */
export function hasOidcResponse() {
  return new URLSearchParams(location.search).has("state");
}

/**
 * Takes the provider's response out of the address, and goes back to the route that the user had opened.
 * @returns {OidcCode}
 */
export function takeOidcResponse() {
  const params = new URLSearchParams(location.search);
  const attempt = JSON.parse(sessionStorage.getItem(ATTEMPT_KEY) ?? "null");
  sessionStorage.removeItem(ATTEMPT_KEY);
  history.replaceState(null, "", location.pathname + (attempt?.route ?? ""));
  // Otherwise another site could sign this browser in as its own user, or have its text shown here.
  if (attempt?.state !== params.get("state")) {
    throw new ApiError({
      code: 401,
      message: "This sign-in did not begin in this tab. Try again.",
    });
  }
  const code = params.get("code");
  if (!code) {
    const reason = params.get("error_description") ?? params.get("error");
    throw new ApiError({ code: 401, message: `The provider has refused the sign-in: ${reason}` });
  }
  return { code, verifier: attempt.verifier, redirectUri: REDIRECT_URI };
}

function randomText() {
  return base64Url(crypto.getRandomValues(new Uint8Array(32)));
}

/** @param {Uint8Array} bytes */
function base64Url(bytes) {
  const standard = btoa(String.fromCharCode(...bytes));
  return standard.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}
