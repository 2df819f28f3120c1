// Watches of one object, and of the few objects that belong to one.

import { poll } from "../api/poll.js";
import { ApiError, get, stream } from "../api.js";
import { throttled } from "../lifetime.js";
import { query } from "../router.js";
import { may } from "./access.js";
import { objectPath, pathOf } from "./paths.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */

/** The oldest objects beyond this number are dropped. */
const OBJECTS_MAX = 1000;
const RENDER_INTERVAL_MS = 100;

/**
 * A requirement of a field selector.
 * @param {string} field
 * @param {string} value
 */
export function fieldEquals(field, value) {
  return `${field}=${value.replace(/[\\,=]/g, "\\$&")}`;
}

/**
 * Reports all matching objects once they are listed, and after each change.
 * @param {string} path of a collection
 * @param {{fieldSelector?: string, labelSelector?: string}} selectors
 * @param {AbortSignal} signal
 * @param {(objects: any[]) => void} onChange
 * @param {(error: ApiError) => void} onError
 */
export function watchObjects(path, selectors, signal, onChange, onError) {
  /** @type {Map<string, ApiObject>} */
  const objects = new Map();
  let isListed = false;
  const report = throttled(RENDER_INTERVAL_MS, signal, () => {
    if (isListed) onChange([...objects.values()]);
  });
  const onOpen = () => {
    objects.clear();
    isListed = false;
  };
  const onMessage = (/** @type {{type: string, object: ApiObject}} */ { type, object }) => {
    // The first bookmark ends the initial events.
    if (type === "BOOKMARK" && isListed) return;
    if (type === "BOOKMARK") isListed = true;
    else if (type === "DELETED") objects.delete(object.metadata.uid);
    else objects.set(object.metadata.uid, object);
    const [oldest = ""] = objects.keys();
    if (objects.size > OBJECTS_MAX) objects.delete(oldest);
    if (isListed) report();
  };
  const params = query({
    ...selectors,
    watch: "true",
    sendInitialEvents: "true",
    allowWatchBookmarks: "true",
    resourceVersionMatch: "NotOlderThan",
  });
  stream(path + params, signal, onMessage, onError, { onOpen });
}

/**
 * Calls `onObject` when an object of this name is found, and when another one replaces it.
 * @param {{type: import("./discovery.js").ResourceType, namespace: string, name: string}} target
 * @param {AbortSignal} signal
 * @param {(live: import("../types/objects.js").LiveObject) => void} onObject
 * @param {(error: unknown) => void} onError the watch continues after a 404
 */
export function watchObject({ type, namespace, name }, signal, onObject, onError) {
  const path = objectPath(type, namespace, name);
  const changes = new EventTarget();
  /** @type {import("../types/objects.js").LiveObject | undefined} */
  let live;
  const onChange = (/** @type {ApiObject[]} */ [object]) => {
    if (signal.aborted) return;
    if (object && (!live || object.metadata.uid !== live.object.metadata.uid)) {
      if (live) live.isDeleted = true;
      const found = { type, path, object, isDeleted: false };
      live = Object.assign(found, {
        /** @type {import("../types/objects.js").LiveObject["follow"]} */
        follow(until, listener) {
          changes.addEventListener("change", () => listener(found.object), { signal: until });
          listener(found.object);
        },
      });
      onObject(live);
    } else if (live) {
      Object.assign(live, object ? { object } : { isDeleted: true });
      changes.dispatchEvent(new Event("change"));
    } else {
      onError(new ApiError({ code: 404, message: `${type.kind} "${name}" was not found` }));
    }
  };
  const read = async () => {
    try {
      onChange([await get(path, signal)]);
      return true;
    } catch (error) {
      if (error instanceof ApiError && error.code === 404) onChange([]);
      else onError(error);
      return false;
    }
  };
  // A user may be allowed to get an object, but not to watch it. A tenant's pool is one.
  if (!may("watch", type.id, namespace, name)) return void poll(signal, read);
  const fieldSelector = fieldEquals("metadata.name", name);
  watchObjects(pathOf(type, namespace), { fieldSelector }, signal, onChange, onError);
}
