// A real OpenID Connect provider, npm's `oidc-provider`, and a browser's way through its pages.

import { createHash, X509Certificate } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:https";
import Provider from "oidc-provider";
import { button } from "./locators.js";

/**
 * @typedef {object} ProviderOptions
 * @property {{cert: Buffer, key: Buffer}} tls
 * @property {string} host
 * @property {number} port 0 picks a free one
 * @property {() => string} redirectUri is called at the first request
 * @property {string} [secret] of the client `stoa`
 */

/**
 * @typedef {object} ProviderAccount
 * @property {string[]} [groups] beside `developers`
 * @property {number} [tokenSeconds] the lifetime of its next ID token
 * @property {boolean} [isRemoved]
 */

/** In base64 that is 4 KiB, which is more than Entra's refresh tokens have. */
const REFRESH_TOKEN_BITS = 4096 * 6;

/**
 * Every name can sign in with any password. It gets an address at example.com, and the group `developers`.
 * The provider is strict: it gives a refresh token only for `offline_access` with `prompt=consent`.
 * @param {ProviderOptions} options
 */
export async function startProvider({ tls, host, port, redirectUri, secret }) {
  /** What is special about an account. @type {Map<string, ProviderAccount>} */
  const accounts = new Map();
  const state = {
    /** Whether it responds with 503. */
    isDown: false,
    refreshes: 0,
    /** The latest ID token that it has issued. */
    idToken: "",
    /** The accounts whose refresh tokens were revoked. @type {string[]} */
    revoked: [],
  };
  // By default an idle connection closes after 5 s, which is when a short token is renewed over it.
  const server = createServer({ ...tls, keepAliveTimeout: 0 }).listen(port, host);
  await once(server, "listening");
  const issuer = `https://${host}:${/** @type {any} */ (server.address()).port}`;

  const create = () => {
    const provider = new Provider(issuer, {
      clients: [
        {
          client_id: "stoa",
          redirect_uris: [redirectUri()],
          grant_types: ["authorization_code", "refresh_token"],
          ...(secret ? { client_secret: secret } : { token_endpoint_auth_method: "none" }),
        },
      ],
      claims: { openid: ["sub"], email: ["email"], groups: ["groups"] },
      conformIdTokenClaims: false,
      pkce: { required: () => true },
      features: { revocation: { enabled: true } },
      formats: {
        bitsOfOpaqueRandomness: (_context, token) =>
          token.kind === "RefreshToken" ? REFRESH_TOKEN_BITS : 256,
      },
      // A refresh token that is used twice then ends the whole grant.
      rotateRefreshToken: true,
      ttl: {
        IdToken: ({ oidc }) => accounts.get(oidc.account?.accountId ?? "")?.tokenSeconds ?? 3600,
      },
      findAccount: (_context, sub) => {
        const { groups = [], isRemoved } = accounts.get(sub) ?? {};
        const claims = { sub, email: `${sub}@example.com`, groups: [...groups, "developers"] };
        return isRemoved ? undefined : { accountId: sub, claims: () => claims };
      },
    });
    provider.on("grant.success", ({ body }) => {
      state.idToken = /** @type {{id_token: string}} */ (body).id_token;
    });
    provider.on("refresh_token.consumed", () => state.refreshes++);
    provider.on("refresh_token.destroyed", ({ accountId }) => state.revoked.push(accountId));
    return provider.callback();
  };
  /** @type {ReturnType<typeof create> | undefined} */
  let handle;
  server.on("request", (request, response) => {
    if (state.isDown) return void response.writeHead(503).end();
    handle ??= create();
    void handle(request, response);
  });
  const stop = () => server.close().closeAllConnections();
  return { issuer, accounts, state, stop };
}

/**
 * Returns the flags with which Chromium trusts only this certificate, and finds its host.
 * @param {Buffer} cert
 * @param {string} address of stoa.example.com
 */
export function browserFlags(cert, address) {
  const key = new X509Certificate(cert).publicKey.export({ type: "spki", format: "der" });
  return [
    `--ignore-certificate-errors-spki-list=${createHash("sha256").update(key).digest("base64")}`,
    // The provider's page names a font on another host.
    `--host-resolver-rules=MAP stoa.example.com ${address}, MAP fonts.googleapis.com ~NOTFOUND`,
  ];
}

/**
 * Goes from the console's sign-in page through the provider's pages.
 * @param {import("playwright-core").Page} page
 * @param {string} name
 */
export async function signInAtProvider(page, name) {
  await page.getByRole("button", { name: /^Sign in with / }).click();
  await page.locator("[name=login]").fill(name);
  await page.locator("[name=password]").fill("any");
  await button(page, "Sign-in").click();
  await button(page, "Continue").click();
}
