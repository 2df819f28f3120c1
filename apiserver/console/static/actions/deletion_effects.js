// What the deletion of an object does to other objects.

import { discover, findType, isCustom } from "../cluster/discovery.js";
import { podSelector } from "../cluster/rollout.js";
import { fieldEquals } from "../cluster/watch.js";
import { listNames, listObjects, namesOf } from "./dependents.js";
import { laterSteps } from "./later_steps.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */
/** @typedef {import("../cluster/discovery.js").ResourceType} ResourceType */
/** @typedef {import("./dependents.js").Dependents} Dependents */

const STOA = "/apis/stoa.dev/v1";

/** Selects the tasks that wait or run. */
const UNFINISHED = "Finished Failed Killed Error Lost Dropped Gone GoneByOperator"
  .split(" ")
  .map((state) => `status.state!=${state}`)
  .join(",");

/** The types that the objects of a built-in type own. @type {Record<string, string[]>} */
const OWNED_TYPES = {
  "deployments.apps": ["replicasets.apps"],
  "replicasets.apps": ["pods"],
  replicationcontrollers: ["pods"],
  "statefulsets.apps": ["pods", "persistentvolumeclaims"],
  "daemonsets.apps": ["pods"],
  "cronjobs.batch": ["jobs.batch"],
  "jobs.batch": ["pods", "tasks.stoa.dev"],
  "taskgroups.stoa.dev": ["tasks.stoa.dev"],
  pods: ["pods", "persistentvolumeclaims", "services", "configmaps"],
};

/** What does not depend on the choice for owned objects. @type {Record<string, (object: ApiObject) => Promise<Dependents[]>>} */
const EFFECTS = {
  async namespaces({ metadata: { name } }) {
    const types = (await storedTypes()).filter(({ namespaced }) => namespaced);
    const objects = await Promise.all(types.map((type) => listNames(type, name)));
    return [{ outcome: "Deleted with it", objects }];
  },

  async "customresourcedefinitions.apiextensions.k8s.io"({ metadata: { name } }) {
    const type = await findType(name);
    return type ? [{ outcome: "Deleted with it", objects: [await listNames(type, "")] }] : [];
  },

  async "frameworks.stoa.dev"({ metadata: { namespace, name } }) {
    const fieldSelector = `${fieldEquals("spec.framework", name)},${UNFINISHED}`;
    const tasks = await listNames("tasks.stoa.dev", namespace, { fieldSelector });
    return [{ outcome: "Stopped", objects: [tasks] }];
  },

  "tasks.stoa.dev": laterSteps,
  "taskgroups.stoa.dev": laterSteps,
  "jobs.batch": laterSteps,
  "agents.stoa.dev": agentEffects,
  nodes: agentEffects,
  "resourcepools.stoa.dev": poolEffects,
};

/**
 * Returns a function that lists the effects, for a deletion that keeps owned objects or not.
 * @param {ResourceType} type
 * @param {ApiObject} object
 * @returns {Promise<(keepsOwned: boolean) => Dependents[]>}
 */
export async function deletionEffects(type, object) {
  const [effects = [], owned] = await Promise.all([
    EFFECTS[type.id]?.(object),
    ownedObjects(type, object),
  ]);
  const deleted = type.id === "cronjobs.batch" ? "Deleted with their Pods" : "Deleted with it";
  return (keepsOwned) => {
    const outcome = keepsOwned ? "Kept, but no longer managed by it" : deleted;
    // A workload replaces its Pods all the time, and whoever deletes it means those too.
    return [...effects, { outcome, objects: owned, isExpected: true }];
  };
}

/**
 * @param {ResourceType} type
 * @param {ApiObject} object
 */
async function ownedObjects(type, object) {
  const { namespace, uid: owner } = object.metadata;
  // An operator may create objects of any type.
  const types = isCustom(type)
    ? (await storedTypes()).filter(({ namespaced }) => namespaced || !namespace)
    : (OWNED_TYPES[type.id] ?? []);
  const lists = types.map((owned) => listNames(owned, namespace, { owner }));
  if (type.id === "deployments.apps") {
    lists.push(listNames("pods", namespace, { labelSelector: podSelector(object) }));
  }
  return Promise.all(lists);
}

/** The types that have objects worth naming, each in one version. */
async function storedTypes() {
  const types = (await discover()).filter(
    ({ verbs, kind }) => verbs.includes("watch") && verbs.includes("delete") && kind !== "Event",
  );
  return types.filter((type, at) => types.findIndex(({ id }) => id === type.id) === at);
}

/** @param {ApiObject} agent or its Node */
async function agentEffects({ metadata: { name } }) {
  const onAgent = fieldEquals("spec.agent", name);
  const [tasks, volumes] = await Promise.all([
    listNames("tasks.stoa.dev", "", { fieldSelector: `${onAgent},${UNFINISHED}` }),
    listNames("volumes.stoa.dev", "", { fieldSelector: onAgent }),
  ]);
  return [
    {
      outcome: "Given up, and started again only if their restart policy says so",
      objects: [tasks],
    },
    { outcome: "Lost with their data", objects: [volumes] },
  ];
}

/** @param {ApiObject} pool */
async function poolEffects({ metadata: { name } }) {
  const [all, reservations] = await Promise.all([
    listObjects(`${STOA}/frameworks`),
    listNames("reservations.stoa.dev", "", { fieldSelector: fieldEquals("spec.pool", name) }),
  ]);
  const frameworks = all?.filter(({ spec }) => spec.pool === name || spec.pools?.includes(name));
  const tasks = frameworks && (await Promise.all(frameworks.map((one) => tasksIn(name, one))));
  const running = tasks?.every((list) => list !== undefined) ? tasks.flat() : null;
  return [
    {
      outcome: "Left running in a pool that does not exist",
      objects: [namesOf("Tasks", running)],
    },
    {
      outcome: "Left without this pool, in which no further task starts",
      objects: [namesOf("Frameworks", frameworks), reservations],
    },
  ];
}

/**
 * The tasks of a framework that are charged to a pool.
 * @param {string} pool
 * @param {ApiObject} framework
 */
async function tasksIn(pool, { metadata: { namespace, name }, spec }) {
  const fieldSelector = `${fieldEquals("spec.framework", name)},status.state!=Pending,${UNFINISHED}`;
  const tasks = await listObjects(`${STOA}/namespaces/${namespace}/tasks`, fieldSelector);
  return tasks?.filter((task) => task.spec.agent && (task.spec.pool ?? spec.pool) === pool);
}
