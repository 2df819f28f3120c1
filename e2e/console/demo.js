// Fills a cluster for screenshots with simulated agents and several teams' tasks. The allocator,
// and so every share and every reason to wait, is the real one.

import { transact } from "./api_client.js";
import { becomes } from "./fixture.js";

/** @typedef {import("./api_client.js").ApiClient} ApiClient */

const API = "/apis/stoa.dev/v1";

/** The name prefix, number and capacity of each class of simulated agents. */
const HOSTS = [
  { hostClass: "batch", count: 168, capacity: { cpus: "32", mem: "128Gi" } },
  { hostClass: "gpu", count: 32, capacity: { cpus: "48", mem: "384Gi", gpus: "4" } },
  { hostClass: "web", count: 120, capacity: { cpus: "16", mem: "64Gi" } },
];

const POOLS = {
  data: { weight: 3 },
  "data.etl": { weight: 2 },
  "data.reports": { weight: 1, quota: { limits: { cpus: "480" } } },
  ml: { weight: 3 },
  "ml.serving": { weight: 1 },
  "ml.training": { weight: 2, placement: "Pack" },
  shop: { weight: 2, quota: { guarantees: { cpus: "1400" }, lend: true } },
};

/** Each team's tasks request between 1 and `cpus` CPUs. */
const TEAMS = [
  { pool: "shop", name: "storefront", hostClass: "web", count: 230, cpus: 8 },
  { pool: "data.reports", name: "revenue", hostClass: "batch", count: 96, cpus: 12 },
  { pool: "data.etl", name: "clickstream", hostClass: "batch", count: 330, cpus: 20 },
  { pool: "data.etl", name: "reindex", hostClass: "storage", count: 4, cpus: 4 },
  { pool: "ml.serving", name: "ranker", hostClass: "gpu", count: 22, cpus: 8, gpus: 1 },
  { pool: "ml.training", name: "pretrain", hostClass: "gpu", count: 56, cpus: 20, gpus: 2 },
];

const CORDONED = ["batch-141", "batch-142", "batch-143"];

/** @param {import("./cluster.js").LocalCluster} cluster */
export async function fillCluster(cluster) {
  const api = await cluster.newClient();
  const hosts = HOSTS.flatMap(({ hostClass, count, capacity }) =>
    numbered(hostClass, count).map((name) => addAgent(api, name, hostClass, capacity)),
  );
  await Promise.all(hosts);
  for (const [name, spec] of Object.entries(POOLS)) {
    await api("POST", `${API}/resourcepools`, object("ResourcePool", name, spec));
  }
  for (const team of TEAMS) await addTeam(api, team);
  for (const name of CORDONED) await cluster.stoa(["cordon", name]);
  await becomes(() => startBoundTasks(api), true);
  await becomes(() => poolsAreCurrent(api), true);
}

/**
 * @param {ApiClient} api
 * @param {string} name
 * @param {string} hostClass
 * @param {object} capacity
 */
async function addAgent(api, name, hostClass, capacity) {
  await api("POST", `${API}/agents`, object("Agent", name, { attributes: { class: hostClass } }));
  const status = { capacity, allocatable: capacity, bootId: "simulated" };
  await api("PATCH", `${API}/agents/${name}/status`, { status });
  await api("POST", `${API}/agents/${name}/heartbeat`, { bootId: "simulated" });
}

/**
 * @param {ApiClient} api
 * @param {(typeof TEAMS)[number]} team
 */
async function addTeam(api, { pool, name, hostClass, count, cpus, gpus }) {
  const [namespace] = pool.split(".");
  const namespaceObject = { apiVersion: "v1", kind: "Namespace", metadata: { name: namespace } };
  const operations = numbered(name, count).map((task, index) => {
    // Varied, and the same in every run.
    const size = 1 + (((index * 2_654_435_761) >>> 16) % cpus);
    const spec = {
      framework: name,
      command: [name],
      resources: { cpus: String(size), mem: `${size * 3}Gi`, gpus: gpus && String(gpus) },
      constraints: [{ attribute: "class", operator: "In", values: [hostClass] }],
    };
    return operation("create", "tasks", namespace, task, object("Task", task, spec));
  });
  await transact(api, [
    {
      ...operation("apply", "namespaces", undefined, namespace, namespaceObject),
      apiVersion: "v1",
    },
    operation("create", "frameworks", namespace, name, object("Framework", name, { pool })),
    ...operations,
  ]);
}

/**
 * Reports the simulated agents' tasks as running. Returns true if there was none left, and every
 * other task has a reason to wait.
 * @param {ApiClient} api
 */
async function startBoundTasks(api) {
  /** @type {{items: any[]}} */
  const { items } = await api("GET", `${API}/tasks?fieldSelector=metadata.namespace!=default`);
  const bound = items.filter(({ status }) => status.state === "Staging");
  const startedAt = new Date().toISOString().replace("Z", "000Z");
  const body = { status: { state: "Running", source: "Agent", startedAt } };
  const reports = bound.map(({ metadata: { namespace, name } }) => ({
    ...operation("patch", "tasks", namespace, name, body),
    subresource: "status",
  }));
  if (reports.length > 0) await transact(api, reports);
  const isSettled = items.every(({ status }) => status.state === "Running" || status.waiting);
  return isSettled && bound.length === 0;
}

/**
 * The allocator writes the pools' statuses some seconds after the tasks have changed.
 * @param {ApiClient} api
 */
async function poolsAreCurrent(api) {
  /** @type {import("../../apiserver/console/static/types/views.js").Overview} */
  const { pools = [], tasks } = await api("GET", `${API}/overview`);
  const roots = pools.filter(({ name }) => !name.includes("."));
  return roots.reduce((sum, { running }) => sum + running, 0) === tasks?.Running;
}

/** @type {(prefix: string, count: number) => string[]} */
function numbered(prefix, count) {
  return Array.from({ length: count }, (_, n) => `${prefix}-${String(n + 1).padStart(3, "0")}`);
}

/** @type {(kind: string, name: string, spec: object) => object} */
function object(kind, name, spec) {
  return { apiVersion: "stoa.dev/v1", kind, metadata: { name }, spec };
}

/** @type {(verb: string, resource: string, namespace: string | undefined, name: string, body: object) => object} */
function operation(verb, resource, namespace, name, body) {
  return { apiVersion: "stoa.dev/v1", verb, resource, namespace, name, body };
}
