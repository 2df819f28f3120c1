// The response of `queue` (docs/reference/api.md). Times are in RFC 3339.

/**
 * `GET /apis/stoa.dev/v1/queue[?namespace=N][&pool=P][&limit=N][&timeline=true[&agent=TEXT]]`.
 * @typedef {object} Queue
 * @property {string} time The server's time.
 * @property {QueueItem[]} items Those with a position first, and then the others, oldest first.
 * @property {number} omitted The number of further items.
 * @property {string[]} notes What was not read, and what the order therefore assumes.
 * @property {{agents: AgentTimeline[], omitted: number}} [timeline] At most 500 agents.
 */

/**
 * @typedef {object} QueueItem
 * @property {number} [position] From 1. Unset while it does not compete for capacity.
 * @property {string} namespace
 * @property {string} kind `task`, `pod`, `taskgroup`, `gang`, `job`, `framework` or `reservation`.
 * @property {string} name
 * @property {string} [firstTask] Of a group or gang.
 * @property {string} pool Empty if it is not known.
 * @property {string} framework
 * @property {number} count Its tasks, or the agents that a reservation lacks.
 * @property {Record<string, string | number>} request What they request together.
 * @property {string} [since] When it was submitted.
 * @property {string} cause In CamelCase.
 * @property {string} message
 * @property {string} [expectedStart] Unset if it is unknown.
 * @property {string[]} [heldAgents] Where capacity is held for it.
 */

/**
 * @typedef {object} AgentTimeline
 * @property {string} name
 * @property {Record<string, string | number>} capacity What is allocatable.
 * @property {boolean} unschedulable It is not ready, or is cordoned or draining.
 * @property {"Unreachable" | "Registering" | "Drained" | "Draining" | "Cordoned" | "Ready"} state
 * @property {Record<string, string | number>} [offered] What open offers hold. During an upgrade, an
 *   older server may respond without it.
 * @property {TimelineSpan[]} spans By type and then by end. At most 128, and 4,000 of all agents.
 * @property {number} omitted The number of further spans.
 * @property {TimelineSum[]} omittedSums What those request.
 * @property {TimelineSum[]} others The work of the namespaces that were not listed.
 */

/**
 * The spans of one type and period, added up. `start` is null once they have started.
 * @typedef {Pick<TimelineSpan, "type" | "request" | "inReservation" | "start" | "end">} TimelineSum
 */

/**
 * @typedef {object} TimelineSpan
 * @property {"Maintenance" | "Reserved" | "Planned" | "Held" | "Expected" | "Running"} type
 *   `Planned` is a reservation that has not started, and `Expected` the planned run of a task.
 * @property {string} namespace
 * @property {string} kind As in a QueueItem. Empty for what the agent's own spec sets.
 * @property {string} name
 * @property {Record<string, string | number>} request
 * @property {boolean} inReservation Its request is a part of a `Reserved` span's.
 * @property {string | null} start Null if it has started at an unknown time.
 * @property {string | null} end Null if nothing declares it.
 * @property {string | null} limit When a task is stopped at the latest.
 * @property {string | null} backfillUntil For a task in held capacity: when other work needs that.
 */

export {};
