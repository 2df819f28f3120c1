// Actions on CronJobs.

import { query } from "../router.js";
import { patching } from "./dialog.js";

/** @typedef {import("./dialog.js").Action} Action */

const FIELD_MANAGER = "stoa";

/** With `-manual-` and five random characters, a Job's name then has the 63 that it may have. */
const NAME_CHARS_MAX = 50;

/** Creates the Job that `stoa create job --from` would. @type {Action} */
export const runNow = {
  label: "Run now",
  permission: { verb: "create", resource: "jobs" },
  dependsOn: ({ spec: { jobTemplate } }) => ({ spec: { jobTemplate } }),
  prepare: (live) => ({
    effect: "A Job is created from its template, whatever its schedule and concurrency policy say.",
    run(send) {
      const { apiVersion, kind, metadata, spec } = live.object;
      const { labels, annotations } = spec.jobTemplate.metadata ?? {};
      const { name, namespace, uid } = metadata;
      const job = {
        generateName: `${name.slice(0, NAME_CHARS_MAX).replace(/\.$/, "")}-manual-`,
        labels,
        annotations: { "cronjob.kubernetes.io/instantiate": "manual", ...annotations },
        ownerReferences: [{ apiVersion, kind, name, uid, controller: true }],
      };
      const body = { apiVersion, kind: "Job", metadata: job, spec: spec.jobTemplate.spec };
      const path = `/apis/batch/v1/namespaces/${namespace}/jobs`;
      return send("POST", path + query({ fieldManager: FIELD_MANAGER }), { body });
    },
  }),
};

/** @type {Action} */
export const suspend = {
  label: "Suspend",
  permission: { verb: "patch" },
  dependsOn: ({ spec: { suspend = false } }) => ({ spec: { suspend } }),
  prepare: ({ path }) => ({
    effect: "Its schedule starts no further Job. Those that have started keep running.",
    run: patching(path, FIELD_MANAGER, () => ({ spec: { suspend: true } })),
  }),
};

/** @type {Action} */
export const resumeSchedule = {
  label: "Resume",
  permission: { verb: "patch" },
  dependsOn: ({ spec }) => ({ spec }),
  prepare: ({ path }) => ({
    effect: "Its schedule starts Jobs again. The latest missed run may start at once.",
    run: patching(path, FIELD_MANAGER, () => ({ spec: { suspend: false } })),
  }),
};
