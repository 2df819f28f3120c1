// The usage history: `GET /apis/stoa.dev/v1/usage/{tasks|agents|pools}` and
// `GET /apis/stoa.dev/v1/namespaces/NS/usage/tasks`, with `?name=&since=1h&until=&points=&continue=`.
// A Pod is recorded as the task of the same name, and a Node as the agent. See docs/use/usage.md.

/**
 * What `usageCharts(options, signal)` of components/usage_chart.js draws.
 * @typedef {object} UsageChartOptions
 * @property {string} kind `Task`, `Pod`, `Agent`, `Node` or `ResourcePool`.
 * @property {string} [namespace]
 * @property {string} name
 * @property {string} [uid] Of a Task: leaves out earlier tasks of the same name.
 */

/**
 * One value for each quantity. CPU is in cores, memory and disk in bytes, GPUs in devices.
 * @template T
 * @typedef {object} UsageQuantities
 * @property {T} cpuUsed
 * @property {T} memoryUsed
 * @property {T} cpuAllocated
 * @property {T} memoryAllocated
 * @property {T} gpuAllocated
 * @property {T} diskAllocated
 */

/**
 * @typedef {object} UsageSeries
 * @property {string} [namespace]
 * @property {string} name
 * @property {string} [uid] Of a task.
 * @property {number} activeSeconds How long it held resources; for a pool, summed over its tasks.
 * @property {number} measuredSeconds For how much of that time its use was measured.
 * @property {UsageQuantities<number>} totals Integrals: core-seconds, byte-seconds, GPU-seconds.
 * @property {UsageQuantities<(number | null)[]>} points Averages; point `i` starts at
 *   `since + i * step`. Null where nothing is known.
 */

/**
 * @typedef {object} UsageHistory
 * @property {string} server The replica whose history this is.
 * @property {number} since Unix seconds.
 * @property {number} until Unix seconds.
 * @property {number} step Seconds between points.
 * @property {number} coverage The part of the range, from 0 to 1, that this replica has recorded.
 * @property {string[]} warnings For example, that a damaged history was discarded.
 * @property {UsageSeries[]} series
 * @property {string} [continue] Requests the next page.
 */

export {};
