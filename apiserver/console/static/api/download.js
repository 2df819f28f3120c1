// Saves responses as a file. A link cannot send the session's key, so the page holds them first.

import { h } from "../dom.js";
import { KEY_NAME, noResponse, send } from "./request.js";

export const DOWNLOAD_BYTES_MAX = 100 * 2 ** 20;

/** A browser starts to read a file's URL soon after the click. */
const URL_LIFETIME_MS = 60_000;

/**
 * Returns the start of a response, up to `bytesMax`.
 * @param {string} path
 * @param {number} bytesMax
 * @param {AbortSignal} signal
 */
export async function readBlob(path, bytesMax, signal) {
  const response = await send(signal, (key, deadline) =>
    fetch(path, { headers: { [KEY_NAME]: key }, signal: deadline, cache: "no-store" }),
  );
  const reader = response.body?.getReader();
  const chunks = [];
  for (let size = 0; reader && size < bytesMax;) {
    const { done, value } = await reader.read().catch(() => noResponse(signal));
    if (done) break;
    chunks.push(value);
    size += value.length;
  }
  await reader?.cancel();
  return new Blob(chunks).slice(0, bytesMax);
}

/**
 * @param {string} name
 * @param {BlobPart[]} parts
 */
export function saveFile(name, parts) {
  // With this type, a browser never shows the content as a page of the console's origin.
  const href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  h("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), URL_LIFETIME_MS);
}
