// The sign-in page: redeems the code of a link or of the OIDC provider, or takes a pasted token.

import { hasOidcResponse, oidcProvider, startOidc, takeOidcResponse } from "./api/oidc.js";
import { session, sessionEnd, signIn } from "./api.js";
import { h, update } from "./dom.js";
import { currentRoute } from "./router.js";
import { errorState } from "./widgets.js";

const PROVIDER_RETRY_MS = 2000;

/**
 * Why the last attempt failed. The page is built again when an earlier session turns out to be over.
 * @type {unknown}
 */
let refusal = null;

/**
 * @param {{onSignedIn: () => void}} options when it is called, the URL is no longer `#/login`
 * @param {AbortSignal} signal
 */
export async function loginPage({ onSignedIn }, signal) {
  // The button is there from the start, so that it does not move the form.
  const singleSignOn = h("div", { class: "contents" });
  await showProvider(singleSignOn, signal);
  signal.throwIfAborted();
  const { segments, params } = currentRoute();
  const isLoginRoute = segments[0] === "login";
  const code = isLoginRoute ? params.code : undefined;
  // The code must not stay in the address bar, or come back with the Back button.
  if (isLoginRoute) history.replaceState(null, "", "#/");
  const isReturning = Boolean(code) || hasOidcResponse();
  const reason = refusal ?? sessionEnd;
  const problem = h("div", null, reason !== null && errorState(reason));
  const token = h("input", { id: "token", type: "password", autocomplete: "off", required: true });

  /** @param {() => Parameters<typeof signIn>[0]} credential */
  async function attempt(credential) {
    refusal = null;
    update(problem);
    try {
      await signIn(credential());
    } catch (error) {
      refusal = error;
      page.hidden = false;
      update(problem, errorState(error));
      // A link that is opened a second time must not look as if it had ended the session.
      if (isReturning && (await session())) {
        problem.append(h("p", null, h("a", { href: "./" }, "Continue with your current session")));
      }
      return;
    }
    if (!signal.aborted) onSignedIn();
  }

  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    return attempt(() => ({ token: token.value.trim().replace(/^bearer +/i, "") }));
  };
  const page = h(
    "div",
    { class: "login card stack", hidden: isReturning },
    h("h1", null, h("img", { src: "logo.svg", alt: "" }), "Sign in to Stoa"),
    problem,
    singleSignOn,
    h("p", null, "Run ", h("code", null, "stoa console"), " for a link, or paste a token."),
    h(
      "form",
      { onsubmit },
      h("label", { for: "token" }, "Token"),
      h("div", { class: "row" }, token, h("button", { class: "primary" }, "Sign in")),
    ),
    h("p", { class: "muted" }, "To get a token: ", h("code", null, "stoa auth token ACCOUNT")),
  );
  if (code) void attempt(() => ({ code }));
  else if (isReturning) void attempt(() => ({ oidc: takeOidcResponse() }));
  return page;
}

/**
 * Shows the provider's button. While the provider does not respond, shows why and keeps asking.
 * @param {HTMLElement} parent
 * @param {AbortSignal} signal
 */
async function showProvider(parent, signal) {
  try {
    update(parent, providerButton(await oidcProvider(signal)));
  } catch (error) {
    if (signal.aborted) return;
    // A screen reader would announce each new alert.
    if (!parent.hasChildNodes()) update(parent, errorState(error));
    setTimeout(showProvider, PROVIDER_RETRY_MS, parent, signal);
  }
}

/** @param {import("./api/oidc.js").OidcProvider | null} provider */
function providerButton(provider) {
  if (!provider) return null;
  const props = { class: "primary", onclick: () => startOidc(provider) };
  return h("button", props, `Sign in with ${new URL(provider.endpoint).hostname}`);
}
