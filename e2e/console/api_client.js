// JSON requests to the API, for scripts that send too many to start `stoa` for each.

import { Agent, request } from "node:https";
import { json } from "node:stream/consumers";

/** @typedef {(method: string, path: string, body?: object) => Promise<any>} ApiClient */

/**
 * @param {string} server
 * @param {string} token
 * @param {import("node:https").AgentOptions} tls
 * @returns {ApiClient}
 */
export function apiClient(server, token, tls) {
  const agent = new Agent({ ...tls, keepAlive: true, maxSockets: 32 });
  return async (method, path, body) => {
    const type = method === "PATCH" ? "application/merge-patch+json" : "application/json";
    const headers = { authorization: `Bearer ${token}`, "content-type": type };
    /** @type {import("node:http").IncomingMessage} */
    const response = await new Promise((resolve, reject) => {
      const sent = request(server + path, { method, headers, agent }, resolve);
      sent.on("error", reject).end(JSON.stringify(body));
    });
    const result = await json(response);
    if (Number(response.statusCode) < 300) return result;
    throw new Error(`${method} ${path}: ${JSON.stringify(result)}`);
  };
}

/** @type {(api: ApiClient, operations: object[]) => Promise<unknown>} */
export function transact(api, operations) {
  const transaction = { apiVersion: "stoa.dev/v1", kind: "Transaction", operations };
  return api("POST", "/apis/stoa.dev/v1/transactions", {
    ...transaction,
    requestId: crypto.randomUUID(),
  });
}
