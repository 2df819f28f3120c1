// Reads the rows that are left of a Job's Pods (docs/reference/history.md).

import { may } from "./access.js";
import { readIfExists } from "./guard.js";

/** @typedef {{task: string, uid: string, attempt?: number}} RunSource */

/** Positions in a row. */
const SOURCE_CELL = 2;
const DURATION_CELL = 5;

/**
 * Returns the displaced runs of a Job that have started, oldest first. `path` and `params` address
 * their logs. As for `stoa logs`, there are none if the user may not read the history.
 * @param {import("../types/objects.js").ApiObject} job
 */
export async function displacedRuns({ metadata: { namespace, name, uid } }) {
  if (!may("get", "runhistories.stoa.dev", namespace)) return [];
  const path = `/apis/stoa.dev/v1/namespaces/${namespace}/runhistories/${name}.${uid}`;
  const head = await readIfExists(path);
  if (!head) return [];

  /** @type {string[]} */
  const spans = head.spec.chunks ?? [];
  const chunks = await Promise.all(spans.map((_, number) => readIfExists(`${path}.${number}`)));
  return [...chunks, head]
    .flatMap((history) => startedSources(history?.spec.runs ?? {}))
    .map(({ task, uid, attempt }) => ({ name: task, uid, path, params: { uid, attempt } }));
}

/** @param {{rows?: string, sources?: RunSource[]}} table */
function startedSources({ rows = "", sources = [] }) {
  return rows
    .split("\n")
    .map((row) => row.split(","))
    .filter((cells) => cells[SOURCE_CELL] && cells[DURATION_CELL])
    .map((cells) => sources[Number(cells[SOURCE_CELL])])
    .filter((source) => source?.uid);
}
