// API objects, as far as all kinds agree.

/**
 * @typedef {object} ApiObject
 * @property {string} apiVersion
 * @property {string} kind
 * @property {import("./views.js").ViewMetadata & {managedFields?: any[]}} metadata
 * @property {any} [spec]
 * @property {any} [status]
 */

/**
 * @typedef {object} Condition
 * @property {string} type
 * @property {string} status
 * @property {string} [reason]
 * @property {string} [message]
 * @property {string} [lastTransitionTime]
 */

/**
 * The object of a page, which a watch keeps current.
 * @typedef {object} LiveObject
 * @property {import("../cluster/discovery.js").ResourceType} type
 * @property {string} path
 * @property {ApiObject} object its last known state
 * @property {boolean} isDeleted
 * @property {(signal: AbortSignal, listener: (object: ApiObject) => void) => void} follow calls the
 *   listener now, and after each change
 */

export {};
