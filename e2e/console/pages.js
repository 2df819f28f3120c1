// One example of each kind of page, in a cluster to which {@link applyExamples} was applied.

import { example } from "./cluster.js";

/** The name and URL of each page, and a text that it shows once it has its data. */
export const PAGES = /** @type {[name: string, fragment: string, text: string | RegExp][]} */ ([
  ["overview", "#/", "TooLarge"],
  ["applications", "#/?namespace=default", /Applications.*web\.localhost/],
  ["tasks", "#/tasks?namespace=default", "too-large"],
  ["task", "#/tasks/default/too-large", "can never start"],
  ["task-logs", "#/tasks/default/show-environment?tab=logs", "good morning"],
  ["task-files", "#/tasks/default/write-files?tab=files", "stdout"],
  ["schedule", "#/schedule", /pod\/web.*task\/too-large/],
  ["agents", "#/agents", /Agents.*a1/],
  ["agent", "#/agents/a1", "Conditions"],
  ["pools", "#/resourcepools", "waits.narrow"],
  ["pool", "#/resourcepools/quickstart", "Apply weight"],
  ["agent-usage", "#/agents/a1?tab=usage", /CPU.*Memory/],
  ["deployment", "#/deployments/default/web", "is rolled out"],
  ["deployment-revisions", "#/deployments/default/web?tab=revisions", "Change cause"],
  ["deployment-logs", "#/deployments/default/web?tab=logs", "At most the last"],
  ["deployment-yaml", "#/deployments/default/web?tab=yaml", "apiVersion: apps/v1"],
  ["service", "#/services/default/web", "Endpoints"],
  ["ingress", "#/ingresses/default/web", "must resolve"],
  ["framework", "#/frameworks/default/quickstart?tab=tasks", "count-words"],
  ["array", "#/jobs/default/sweep", /Failures by host.*CommandFailed/],
  ["array-index", "#/jobs/default/sweep?index=2", "index 2 says hello"],
  ["array-logs", "#/jobs/default/sweep?tab=logs", "index 3 says hello"],
  ["claim", "#/persistentvolumeclaims/default/data", "pvc/data is Bound"],
  ["persistent-volume", "#/persistentvolumes/archive", "it serves"],
  ["events", "#/events?namespace=default", "Last Seen"],
  ["offers", "#/offers", "No Offers"],
  ["kinds", "#/kinds", "ClusterRoles"],
  ["apply", "#/apply", "Dry run"],
  ["missing", "#/tasks/default/missing", "not found"],
]);

const SIZE = { storage: "1Gi" };
const CLASS = { accessModes: ["ReadWriteOnce"], storageClassName: "" };

/** A PersistentVolume and its claim. No task mounts them. */
export const STORAGE = [
  {
    kind: "PersistentVolume",
    metadata: { name: "archive" },
    spec: { ...CLASS, capacity: SIZE, hostPath: { path: "/srv/archive" } },
  },
  {
    kind: "PersistentVolumeClaim",
    metadata: { name: "data" },
    spec: { ...CLASS, resources: { requests: SIZE } },
  },
];

const BACKEND = { service: { name: "web", port: { number: 8780 } } };

/** Leads to the quickstart's Service. */
export const INGRESS = {
  apiVersion: "networking.k8s.io/v1",
  kind: "Ingress",
  metadata: { name: "web" },
  spec: {
    tls: [{ hosts: ["secure.localhost"], secretName: "web" }],
    rules: ["web.localhost", "secure.localhost", "*.example.com", undefined].map((host) => ({
      host,
      http: { paths: [{ path: "/", pathType: "Prefix", backend: BACKEND }] },
    })),
  },
};

/** @param {import("./cluster.js").LocalCluster} cluster */
export async function applyExamples(cluster) {
  await cluster.stoa(["apply", "-f", example("waits.yaml")]);
  await cluster.apply(...STORAGE.map((object) => ({ apiVersion: "v1", ...object })));
  await cluster.stoa(["apply", "--wait", "-f", example("quickstart.yaml")]);
  await cluster.apply(INGRESS);
  const script = 'echo "index $JOB_COMPLETION_INDEX says hello"; [ "$JOB_COMPLETION_INDEX" != 2 ]';
  await cluster.stoa(["run", "sweep", "-d", "--array", "1-3%1", "--", "sh", "-c", script]);
}
