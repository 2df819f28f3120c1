// The tabs that an object's page has, by the object's type.

import { EXEC, isPermitted, may } from "../cluster/access.js";
import { isArray } from "../cluster/array.js";
import { discover, findType, knownType, shortName } from "../cluster/discovery.js";
import { podSelector, ROLLOUT_TYPES } from "../cluster/rollout.js";
import { fieldEquals } from "../cluster/watch.js";
import { objectTable } from "../components/object_table.js";

import { mayReadUsage, usageCharts } from "../components/usage_chart.js";
import { h, update } from "../dom.js";
import { restartable } from "../lifetime.js";
import { followParams, navigateWith } from "../router.js";
import { errorState, select } from "../widgets.js";
import { indexesTab } from "./array/indexes_tab.js";
import { arrayLogsTab } from "./array/logs.js";
import { filesTab } from "./files.js";
import { logsTab } from "./logs.js";
import { revisionsTab } from "./rollout.js";
import { summaryTab } from "./summary.js";
import { terminalTab } from "./terminal.js";
import { eventSource } from "./timeline.js";
import { workloadLogsTab } from "./workload_logs.js";
import { yamlTab } from "./yaml.js";

/** @typedef {import("../types/objects.js").LiveObject} LiveObject */
/** @typedef {import("../components/object_table.js").TableOptions["only"]} Filter */
/** @typedef {{id: string, title: string, isOffered: boolean, build: (signal: AbortSignal) => HTMLElement | Promise<HTMLElement>}} Tab */

const RUNS = ["tasks.stoa.dev", "pods"];

/** Their pages merge the logs of their Pods or tasks. */
const WORKLOADS = [
  ...ROLLOUT_TYPES,
  ...["replicasets.apps", "replicationcontrollers", "jobs.batch"],
  ...["taskgroups.stoa.dev", "frameworks.stoa.dev"],
];
const JOB_UID_LABEL = "batch.kubernetes.io/controller-uid";
const WITH_USAGE = [...RUNS, "agents.stoa.dev", "nodes", "resourcepools.stoa.dev"];

/**
 * A tab is offered if the user may read what it shows.
 * @param {LiveObject} live
 * @param {string} scope the namespace of the lists on the page of a cluster-scoped object
 * @returns {Tab[]}
 */
export function tabsOf(live, scope) {
  const { type, object } = live;
  const { namespace, name, uid } = object.metadata;
  /** @type {(title: string, build: Tab["build"], isOffered?: boolean) => Tab} */
  const tab = (title, build, isOffered = true) => ({
    id: title.toLowerCase(),
    title,
    isOffered,
    build,
  });
  /** @type {(title: string, within: string, only: Filter) => Tab} */
  const list = (title, within, only) =>
    tab(title, (signal) => tableOf(title, within, only, signal), mayList(title, within));
  const events = eventSource(object);
  const isCustom = type.group.includes(".") && !/(^|\.)(k8s\.io|stoa\.dev)$/.test(type.group);

  const usage = { kind: type.kind, namespace, name, ...(type.kind === "Task" && { uid }) };
  const mayExec = isPermitted(live, EXEC);
  const revisions = type.id === "deployments.apps" ? "replicasets" : "controllerrevisions";
  const mayReadRows = mayList("Tasks", namespace) && may("get", "runhistories.stoa.dev", namespace);
  return [
    isArray(object) ? tab("Indexes", (signal) => indexesTab(live, signal), mayReadRows) : [],
    tab("Summary", (signal) => summaryTab(live, signal)),
    related(live).map(([title, only]) => list(title, namespace ?? scope, only)),
    isCustom ? tab("Children", (signal) => childrenTab(live, scope, signal)) : [],
    ROLLOUT_TYPES.includes(type.id)
      ? tab("Revisions", (signal) => revisionsTab(live, signal), mayList(revisions, namespace))
      : [],
    isArray(object)
      ? tab(
          "Logs",
          (signal) => arrayLogsTab(live, signal),
          mayReadRows && may("get", "runhistories.stoa.dev/log", namespace),
        )
      : [],
    WORKLOADS.includes(type.id) && !isArray(object)
      ? tab(
          "Logs",
          (signal) => workloadLogsTab(live, logOwners(live), signal),
          mayReadLogs(logOwners(live)[0], namespace),
        )
      : [],
    RUNS.includes(type.id)
      ? [
          tab(
            "Logs",
            (signal) => logsTab(live, signal),
            isPermitted(live, { verb: "get", subresource: "log" }),
          ),
          tab("Terminal", (signal) => terminalTab(live, signal), mayExec),
          tab("Files", (signal) => filesTab(live, signal), mayExec),
        ]
      : [],
    WITH_USAGE.includes(type.id)
      ? tab("Usage", (signal) => usageCharts(usage, signal), mayReadUsage(usage))
      : [],
    list("Events", events.namespace, events.selectors),
    tab("YAML", (signal) => yamlTab(live, signal)),
  ].flat();
}

/**
 * @param {string} typeName
 * @param {string | undefined} namespace
 */
function mayList(typeName, namespace) {
  const type = knownType(typeName);
  return !type || may("list", type.id, type.namespaced ? namespace : "");
}

/**
 * @param {string} typeName of Pods or Tasks
 * @param {string | undefined} namespace
 */
function mayReadLogs(typeName, namespace) {
  return mayList(typeName, namespace) && may("get", `${knownType(typeName)?.id}/log`, namespace);
}

/**
 * The type of the objects that have a workload's logs, with the filter that finds them.
 * @param {LiveObject} live
 * @returns {[string, Filter]}
 */
function logOwners(live) {
  const { namespace, uid } = live.object.metadata;
  // The Task of a Job's Pod outlives the Pod, and keeps its log. But a Role may allow only Pods.
  if (live.type.id === "jobs.batch" && mayReadLogs("Tasks", namespace)) {
    return ["Tasks", { labelSelector: `${JOB_UID_LABEL}=${uid}` }];
  }
  return related(live)[0];
}

/**
 * The types of the objects that belong to this one, each with the filter that finds them.
 * @param {LiveObject} live
 * @returns {[string, Filter][]}
 */
function related({ type, object }) {
  const { name, uid: owner } = object.metadata;
  const naming = (/** @type {string} */ field) => ({ fieldSelector: fieldEquals(field, name) });
  /** @type {(filter: Filter, ...titles: string[]) => [string, Filter][]} */
  const each = (filter, ...titles) => titles.map((title) => [title, filter]);
  const selected = () => ({ labelSelector: podSelector(object) });
  switch (type.id) {
    case "deployments.apps":
      return [
        ["Pods", selected()],
        ["ReplicaSets", { owner }],
      ];
    case "statefulsets.apps":
    case "daemonsets.apps":
    case "replicasets.apps":
    case "replicationcontrollers":
      return [["Pods", { owner }]];
    case "jobs.batch":
      return [[isArray(object) ? "Tasks" : "Pods", { owner }]];
    case "cronjobs.batch":
      return [["Jobs", { owner }]];
    case "services":
      return podSelector(object) ? each(selected(), "Pods", "Tasks") : [];
    case "taskgroups.stoa.dev":
      return [["Tasks", { owner }]];
    case "agents.stoa.dev":
    case "nodes":
      return each(naming("spec.agent"), "Tasks", "Offers", "Volumes");
    case "frameworks.stoa.dev":
      return each(naming("spec.framework"), "Tasks", "Offers");
    case "resourcepools.stoa.dev":
      return each(naming("spec.pool"), "Frameworks", "Reservations");
    default:
      return [];
  }
}

/**
 * @param {string} typeName
 * @param {string} namespace
 * @param {Filter} only
 * @param {AbortSignal} signal
 */
async function tableOf(typeName, namespace, only, signal) {
  const type = await findType(typeName);
  if (!type) throw new Error(`The server has no type ${typeName}`);
  return objectTable({ type, namespace, only }, signal);
}

/**
 * An operator may create objects of any type, so the user chooses one.
 * @param {LiveObject} live
 * @param {string} scope
 * @param {AbortSignal} signal
 */
async function childrenTab({ object: { metadata } }, scope, signal) {
  const types = (await discover()).filter(
    ({ id, verbs }) => verbs.includes("watch") && mayList(id, metadata.namespace ?? scope),
  );
  const options = [...new Set(types.map(shortName))].sort().map((name) => [name]);
  const [picker, table] = [h("div"), h("div")];
  const nextTable = restartable(signal);
  let shown = "";
  followParams(
    signal,
    async ({ type = mayList("pods", metadata.namespace ?? scope) ? "pods" : options[0]?.[0] }) => {
      if (type === shown) return;
      shown = type;
      const choose = (/** @type {string} */ chosen) =>
        navigateWith({ type: chosen, sortBy: null, page: null });
      update(picker, select("Type", options, type, choose));
      const built = tableOf(
        type,
        metadata.namespace ?? scope,
        { owner: metadata.uid },
        nextTable(),
      );
      table.replaceChildren(await built.catch(errorState));
    },
  );
  return h("div", { class: "stack" }, picker, table);
}
