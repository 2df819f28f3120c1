// The entries of the sidebar.

import { isCustom } from "../cluster/discovery.js";
import { h } from "../dom.js";
import { icon } from "../icons.js";
import { link } from "../router.js";
import { mayOpen } from "./page_access.js";

/** @typedef {[id: string, title: string, icon: import("../icons.js").IconName]} Entry */

/** An id is that of a resource type, or the path of a page. @type {[string, Entry[]][]} */
const GROUPS = [
  [
    "",
    [
      ["", "Overview", "overview"],
      ["events", "Events", "event"],
    ],
  ],
  [
    "Workloads",
    [
      ["tasks.stoa.dev", "Tasks", "task"],
      ["pods", "Pods", "pod"],
      ["deployments.apps", "Deployments", "deployment"],
      ["statefulsets.apps", "StatefulSets", "stateful"],
      ["daemonsets.apps", "DaemonSets", "daemon"],
      ["replicasets.apps", "ReplicaSets", "replicas"],
      ["jobs.batch", "Jobs", "job"],
      ["cronjobs.batch", "CronJobs", "clock"],
    ],
  ],
  [
    "Network",
    [
      ["services", "Services", "service"],
      ["ingresses.networking.k8s.io", "Ingresses", "ingress"],
    ],
  ],
  [
    "Configuration",
    [
      ["configmaps", "ConfigMaps", "file"],
      ["secrets", "Secrets", "lock"],
    ],
  ],
  [
    "Scheduling",
    [
      ["schedule", "Schedule", "schedule"],
      ["agents.stoa.dev", "Agents", "agent"],
      ["agentgroups.stoa.dev", "Agent groups", "agent"],
      ["resourcepools.stoa.dev", "Pools", "pool"],
      ["frameworks.stoa.dev", "Frameworks", "framework"],
      ["reservations.stoa.dev", "Reservations", "reservation"],
      ["offers.stoa.dev", "Offers", "offer"],
    ],
  ],
  [
    "Storage",
    [
      ["persistentvolumeclaims", "Claims", "claim"],
      ["persistentvolumes", "PersistentVolumes", "disk"],
      ["storageclasses.storage.k8s.io", "StorageClasses", "tiers"],
    ],
  ],
  ["More", [["kinds", "All kinds", "list"]]],
];

const TITLES = new Map(GROUPS.flatMap(([, entries]) => entries.map(([id, title]) => [id, title])));

/**
 * The title of a type's list: its plural, in the case of its kind.
 * @param {import("../cluster/discovery.js").ResourceType} type
 */
export function pluralTitle({ id, plural, kind }) {
  const letters = [...plural].map((letter, at) =>
    kind[at]?.toLowerCase() === letter ? kind[at] : letter,
  );
  return TITLES.get(id) ?? letters.join("");
}

/**
 * The same with a custom resource's group, since its plural may also be another type's.
 * @param {import("../cluster/discovery.js").ResourceType} type
 */
export function qualifiedTitle(type) {
  return isCustom(type) ? `${pluralTitle(type)} (${type.group})` : pluralTitle(type);
}

/**
 * The entries that the user may open.
 * @param {string} section the id of the current entry
 * @param {string} namespace
 */
export function navigation(section, namespace) {
  const item = (/** @type {Entry} */ [id, title, symbol]) => {
    const href = link([id.split(".")[0]], { namespace });
    if (!mayOpen(href)) return [];
    const props = { href, "aria-current": id === section && "page" };
    return h("li", null, h("a", props, icon(symbol), title));
  };
  return GROUPS.map(([title, entries]) => {
    const items = entries.flatMap(item);
    if (items.length === 0) return [];
    return [
      title && h("p", { "aria-hidden": "true" }, title),
      h("ul", { "aria-label": title || null }, items),
    ];
  });
}
