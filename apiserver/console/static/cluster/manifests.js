// Reads manifests. The server parses the YAML, with the decoder of `stoa apply`.

import { request } from "../api.js";

/** @typedef {{line: number, object: any}} ManifestDocument */
/** @typedef {{line: number, path: string, message: string, warning: boolean}} ManifestProblem */

/** The server's limit for a request's body. */
const FILE_BYTES_MAX = 3 * 2 ** 20;

/**
 * @param {string} yaml
 * @returns {Promise<{documents: ManifestDocument[], problems: ManifestProblem[], order?: number[]}>}
 */
export function decodeManifests(yaml) {
  const options = { body: yaml, contentType: "application/yaml" };
  return request("POST", "/apis/stoa.dev/v1/manifestreviews", options);
}

/** @param {ManifestProblem} problem */
export function describeProblem({ line, path, message }) {
  return [`line ${line}`, path, message].filter(Boolean).join(": ");
}

/**
 * Throws if a value has an integer that JavaScript has rounded, so that it is not stored that way.
 * @param {unknown} value
 */
export function rejectRoundedIntegers(value) {
  JSON.stringify(value, (key, inner) => {
    if (!Number.isInteger(inner) || Number.isSafeInteger(inner)) return inner;
    throw new Error(`${key}: a browser cannot keep an integer of this size exact; use the CLI`);
  });
}

/**
 * Returns the text of a file in UTF-8, or in UTF-16 with a byte order mark.
 * @param {File} file
 */
export async function readManifestFile(file) {
  if (file.size > FILE_BYTES_MAX) {
    throw new Error(`${file.name} is larger than 3 MiB; use \`stoa apply -f\` for it`);
  }
  const bytes = new Uint8Array(await file.arrayBuffer());
  let encoding = "utf-8";
  if (bytes[0] === 0xff) encoding = "utf-16le";
  if (bytes[0] === 0xfe) encoding = "utf-16be";
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch {
    throw new Error(`${file.name} is not text in UTF-8 or UTF-16`);
  }
}
