// The responses of the subresources `indexes`, `statistics` and `plan` (docs/reference/api.md).

/** @typedef {"Finished" | "Failed" | "Killed" | "Running" | "Pending" | "Stopped"} IndexState */
/** @typedef {Partial<Record<IndexState, number>>} StateCounts */

/**
 * @typedef {object} IndexPage
 * @property {StateCounts} counts of the whole array
 * @property {string | null} remainder why indexes are pending or stopped
 * @property {boolean} hasItems
 * @property {{first: number, last: number, counts: StateCounts}[]} map
 * @property {number} matching
 * @property {number} offset
 * @property {ListedIndex[]} indexes
 * @property {boolean} hasDeletedRows
 */

/** @typedef {{index: number, state: IndexState, runs: IndexRun[]}} ListedIndex */

/**
 * @typedef {object} IndexRun
 * @property {string} name
 * @property {number} index
 * @property {number} run counts from 1
 * @property {string} state
 * @property {number | null} exitCode
 * @property {string | null} reason
 * @property {string | null} message
 * @property {string | null} host
 * @property {string | null} finishedAt
 * @property {number | null} runMilliseconds
 * @property {number | null} peakMemoryBytes
 * @property {{path: string, params: Record<string, string>} | null} source null if it never started
 */

/**
 * @typedef {object} ArrayStatistics
 * @property {FailureGroups} reasons
 * @property {FailureGroups} hosts
 * @property {Distribution | null} runMilliseconds
 * @property {Distribution | null} peakMemoryBytes
 * @property {boolean} hasDeletedRows
 */

/** @typedef {{groups: {name: string, failed: number, finished: number}[], omitted: number}} FailureGroups */

/**
 * @typedef {object} Distribution
 * @property {number} min
 * @property {number} median
 * @property {number} p95
 * @property {number} max
 * @property {boolean} isLogarithmic
 * @property {{min: number, max: number, count: number}[]} bins
 */

/** @typedef {{effects: string[], method: string, path: string, contentType: string, body: string}} WritePlan */

export {};
