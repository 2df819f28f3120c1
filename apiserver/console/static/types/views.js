// The responses of views and of the overview. docs/reference/api.md describes the requests.
//
// With `watch=true` each message is one JSON line. A stream that fails ends with the line
// `{"type": "ERROR", "object": Status}`, like any watch.

/**
 * The query of `GET <list path>?view=true`. Any other list parameter is rejected.
 * @typedef {object} ViewQuery
 * @property {string} [sortBy] A column's name, or `Namespace`. Default: by namespace, then name.
 * @property {"asc" | "desc"} [order] Ascending `Age` puts the youngest first.
 * @property {string} [search] A substring of the namespace or of a cell, in any case.
 * @property {string} [owner] Only objects that have an owner reference with this uid.
 * @property {number} [offset] Default 0.
 * @property {number} [limit] Default 100, at most 500.
 * @property {string} [labelSelector]
 * @property {string} [fieldSelector]
 */

/**
 * One page. A watch sends the whole page, with its columns, each time.
 * @typedef {object} ViewPage
 * @property {"Table"} kind
 * @property {ViewColumn[]} columnDefinitions The first is `Name`.
 * @property {ViewRow[]} rows
 * @property {number} offset
 * @property {number} total How many objects match, on all pages.
 */

/**
 * @typedef {object} ViewColumn
 * @property {string} name
 * @property {"string" | "integer" | "number" | "boolean" | "date"} type The cells of a `date` column
 *   are RFC 3339 times, not ages.
 * @property {string} format `health` if its cells are a level of health, or `Level:Reason`.
 *   `deadline` for a date that is shown as the time left.
 * @property {string} description
 * @property {number} priority Above 0 for the columns of `-o wide`.
 */

/**
 * @typedef {object} ViewRow
 * @property {(string | number | boolean | null)[]} cells
 * @property {{metadata: ViewMetadata}} object
 */

/**
 * An object's metadata, without `managedFields` and without annotations above 256 bytes.
 * @typedef {object} ViewMetadata
 * @property {string} name
 * @property {string} [namespace]
 * @property {string} uid
 * @property {string} resourceVersion
 * @property {number} [generation]
 * @property {string} creationTimestamp
 * @property {string} [deletionTimestamp]
 * @property {Record<string, string>} [labels]
 * @property {Record<string, string>} [annotations]
 * @property {{apiVersion: string, kind: string, name: string, uid: string, controller?: boolean}[]} [ownerReferences]
 */

/**
 * `GET /apis/stoa.dev/v1/overview[?watch=true][&namespace=N]`. `namespace` restricts `tasks`,
 * `waiting` and `events`.
 *
 * The first message of a connection has `withheld`, and replaces all that the client had. It has
 * every section that is not withheld, but on a watch `replicas` may follow in a later message. Later
 * messages have only the sections that changed. Each replaces the earlier one, except `agents`.
 * @typedef {object} Overview
 * @property {Partial<Record<OverviewSection, string>>} [withheld] The reason for each section that
 *   the caller may not see.
 * @property {AgentChanges} [agents]
 * @property {PoolShare[]} [pools] Each parent is followed by its descendants.
 * @property {Record<string, number>} [tasks] The number of tasks in each state that has any.
 * @property {WaitingGroup[]} [waiting] The largest group first.
 * @property {Replica[]} [replicas]
 * @property {RecentEvent[]} [events] The latest 30, newest first.
 */

/** @typedef {"agents" | "pools" | "tasks" | "waiting" | "replicas" | "events"} OverviewSection */

/**
 * @typedef {object} AgentChanges
 * @property {AgentTile[]} changed New and changed agents. In the first message: all agents.
 * @property {string[]} removed
 */

/**
 * What is used is what the agent's tasks request. Memory is in MiB.
 * @typedef {[name: string, state: AgentState, tasks: number, cpusUsed: number, cpus: number,
 *   memUsed: number, mem: number, gpusUsed: number, gpus: number]} AgentTile
 */

/**
 * The first that applies: `Unreachable`, `Registering`, `Drained`, `Draining`, `Cordoned`, a problem
 * that a condition reports, such as `DiskPressure`, or `Ready`.
 * @typedef {string} AgentState
 */

/**
 * Shares are fractions of the cluster, from 0 to 1, in the resource of which they take the most.
 * @typedef {object} PoolShare
 * @property {string} name Dots denote nesting: `eng.batch` is a child of `eng`.
 * @property {number} weight
 * @property {number} share What the pool and its descendants hold.
 * @property {number} offeredShare The part of `share` that is only offered to their frameworks.
 * @property {number} entitlement Its part of its parent's entitlement, by the weights and limits of
 *   the siblings that have tasks. For an idle pool: what it would have with a task.
 * @property {number} guarantee 0 if it has none.
 * @property {number | null} limit The share at which its tightest limit stops it, with its present
 *   mix of resources.
 * @property {Record<string, string | number>} allocated Quantities, as in the pool's status.
 * @property {Record<string, string | number>} [offered] The part of `allocated` in outstanding
 *   offers. During an upgrade, an older server may respond without it.
 * @property {Record<string, string | number>} guarantees
 * @property {Record<string, string | number>} limits
 * @property {number} running
 * @property {number} waiting
 */

/**
 * Pending tasks with the same main reason.
 * @typedef {object} WaitingGroup
 * @property {string} reason The scheduler's cause, such as `Insufficient`, `QuotaLimit` or
 *   `FairShare`; else the task's `status.reason`; else `Queued`.
 * @property {number} count
 * @property {string} since When the oldest began to wait, in RFC 3339.
 * @property {string} summary The scheduler's sentence about the oldest. It can be empty.
 * @property {{namespace: string, name: string}[]} examples The three oldest tasks.
 */

/**
 * @typedef {object} Replica
 * @property {string} name
 * @property {"Leader" | "Follower" | "Candidate" | "Learner" | "Stopped" | "Unreachable"} role
 * @property {boolean} votes
 * @property {string} address `host:port` of its API.
 * @property {number | null} lag Log entries behind the most advanced replica; null if unreachable.
 */

/**
 * @typedef {object} RecentEvent
 * @property {string} time RFC 3339.
 * @property {string} type `Normal` or `Warning`.
 * @property {string} reason
 * @property {string} message
 * @property {number} count
 * @property {{apiVersion: string, kind: string, namespace: string, name: string}} object
 */

export {};
