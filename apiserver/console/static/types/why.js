// The responses of the subresources `why` and `whatif`, and of `problems` (docs/reference/api.md).

/**
 * `GET <object path>/why`, for any kind. It needs the permission to get the object.
 * @typedef {object} Why
 * @property {"stoa.dev/v1"} apiVersion
 * @property {"Why"} kind
 * @property {string} summary One line, e.g. `task/t is pending: needs 9 cpus`.
 * @property {string[]} lines The details. Two leading spaces mark each level of nesting.
 * @property {WhyReference[]} references The other objects that the summary and the lines name.
 * @property {string[]} [problemConditions] The types of its conditions that report a problem.
 * @property {Finding} finding The summary and the lines as a tree.
 * @property {{level: "Degraded" | "Failing", reason: string}[]} [problems] The object's own.
 */

/**
 * One fact, and those that explain it.
 * @typedef {object} Finding
 * @property {{kind: string, name: string}} [subject] What it is about, if its sentence names that.
 * @property {string} reason E.g. `Log` or `ContainerFailed`. Later releases may add others.
 * @property {Evidence[]} evidence The values in its sentence.
 * @property {SentencePart[]} parts Its sentence.
 * @property {Finding[]} children
 */

/** @typedef {{type: "Text" | "Code", text: string} | ({type: "Link"} & WhyReference)} SentencePart */

/**
 * It has a name, and one of the other fields.
 * @typedef {object} Evidence
 * @property {string} name
 * @property {{kind: string, name: string}} [object]
 * @property {number} [number]
 * @property {string} [time]
 * @property {string} [text]
 */

/**
 * @typedef {object} WhyReference
 * @property {string} text The words that name the object, e.g. `pod/web-1` or `pool eng`.
 * @property {string} group Empty for the core group.
 * @property {string} version
 * @property {string} resource The plural, e.g. `pods`.
 * @property {string} [namespace]
 * @property {string} name
 */

/**
 * `GET /apis/stoa.dev/v1/problems[?namespace=N][&resource=PLURAL]`.
 * @typedef {object} ProblemList
 * @property {Problem[]} items The worst first.
 * @property {number} omitted The number of further problems.
 * @property {number} progressing Pods and Tasks that are starting or stopping.
 * @property {string[]} unchecked What was not examined, and why.
 * @property {boolean} [isComplete] No check was skipped. Webhook URLs, which have none, do not count.
 */

/**
 * Objects that are not healthy for one cause.
 * @typedef {object} Problem
 * @property {"Degraded" | "Failing"} level
 * @property {string} reason
 * @property {string} namespace Empty for agents.
 * @property {number} count
 * @property {string} [title] The first few objects or their workloads.
 * @property {string} [cause] The error in the log, or else the first finding.
 * @property {Why} why Its summary has the reason, and the objects or their workloads.
 */

/**
 * `GET /apis/stoa.dev/v1/resourcepools/NAME/whatif?weight=W`. It changes nothing.
 * Errors: 400 for a bad weight, 403 with the missing permissions, 413 if the cluster is too large,
 * 429 while the server is busy with other previews, 504 after the time limit.
 * @typedef {object} WhatIf
 * @property {"stoa.dev/v1"} apiVersion
 * @property {"WhatIf"} kind
 * @property {WhatIfPool[]} pools Sorted by name.
 * @property {WhatIfTasks} started Tasks that run only with the new weight.
 * @property {WhatIfTasks} preempted Tasks that are stopped only with the new weight.
 */

/**
 * @typedef {object} WhatIfPool
 * @property {string} name
 * @property {WhatIfShare} before With the current weight.
 * @property {WhatIfShare} after With the new weight.
 */

/**
 * @typedef {object} WhatIfShare
 * @property {number} weight
 * @property {number} share The dominant share of the cluster, from 0 to 1.
 * @property {number} fairShare Its part, by weight, of the resources in use, capped by its demand.
 * @property {number} entitlement As in the overview.
 */

/**
 * @typedef {object} WhatIfTasks
 * @property {number} count
 * @property {{namespace: string, name: string, pool: string, agent: string}[]} tasks The first 100.
 */

export {};
