// The containers and the attempts of a task or a Pod.

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */

/** How many of a task's latest attempts can be chosen. */
const ATTEMPTS_MAX = 20;

/**
 * The API counts attempts from 0. The pages count from 1, as `stoa runs` and `stoa why` do.
 * @param {number} [attempt]
 */
export function attemptNumber(attempt = 0) {
  return attempt + 1;
}

/** @param {ApiObject} object */
export function attemptOptions({ status }) {
  const latest = status?.attempt ?? 0;
  const earlier = Array.from({ length: Math.min(latest, ATTEMPTS_MAX) }, (_, back) => {
    const attempt = latest - 1 - back;
    return [String(attempt), String(attemptNumber(attempt))];
  });
  return [["", "Latest"], ...earlier];
}

/**
 * The containers, each with its status.
 * @param {ApiObject} object
 * @returns {any[]}
 */
export function containersOf({ spec, status = {} }) {
  const { containers, containerStatuses, initContainerStatuses, ephemeralContainerStatuses } =
    status;
  const statuses = [
    containers,
    containerStatuses,
    initContainerStatuses,
    ephemeralContainerStatuses,
  ].flat();
  const all = [spec.containers, spec.initContainers, spec.ephemeralContainers].flatMap(
    (some) => some ?? [],
  );
  return all.map(({ name }) => statuses.find((one) => one?.name === name) ?? { name });
}

/**
 * The init container for which the others wait, or else the one that kubectl would choose.
 * @param {ApiObject} object
 * @param {any[]} containers
 */
export function defaultContainer(object, containers) {
  const named = object.metadata.annotations?.["kubectl.kubernetes.io/default-container"];
  const main = containers.find(({ name }) => name === named) ?? containers[0];
  if (runOf(object, main) !== null) return main;
  return containers.findLast((one) => isInit(object, one) && runOf(object, one) !== null) ?? main;
}

/** @type {(object: ApiObject, container: {name: string}) => boolean} */
export function isInit({ spec }, { name }) {
  return spec.initContainers?.some((/** @type {any} */ one) => one.name === name) ?? false;
}

/**
 * Identifies the run whose log is the latest; null before there is one.
 * @param {ApiObject} object
 * @param {any} container
 */
export function runOf({ status = {} }, container) {
  if (status.state === "Pending") return null;
  const { running, terminated } = container?.state ?? {};
  if (running || terminated || container?.lastState?.terminated)
    return `${status.attempt}/${container.restartCount}`;
  return status.finishedAt || (!container && status.startedAt) ? `${status.attempt}` : null;
}
