// Deletes objects, with the request of `stoa delete`.

import { desiredState } from "../cluster/guard.js";
import { h, update } from "../dom.js";
import { deletionEffects } from "./deletion_effects.js";
import { affectedNames, dependentsView } from "./dependents.js";
import { field } from "./dialog.js";

/** The values of `propagationPolicy`, with `stoa delete`'s default first. */
const CASCADES = [
  ["Background", "Delete them afterwards"],
  ["Foreground", "Delete them first"],
  ["Orphan", "Keep them"],
];

/** What is lost with the object itself. @type {Record<string, string>} */
const LOSSES = {
  namespaces: "Every object in it is deleted too, and its work is stopped.",
  pods: "Its containers are stopped.",
  "tasks.stoa.dev": "It is stopped if it runs.",
  persistentvolumeclaims:
    "Once no Pod uses it, its data is deleted, unless its PersistentVolume has the policy Retain.",
  "volumes.stoa.dev": "Once no task uses it, its data is deleted.",
};

/** @type {import("./dialog.js").Action} */
export const remove = {
  label: "Delete",
  isDestructive: true,
  permission: { verb: "delete" },
  dependsOn(object) {
    // Programs rewrite these every few seconds, as they do a status.
    if (object.kind === "Lease") return { spec: { holderIdentity: object.spec?.holderIdentity } };
    if (object.kind === "Event") return {};
    if (object.kind !== "Framework") return desiredState(object);
    return desiredState({ ...object, spec: { ...object.spec, demand: null } });
  },
  async prepare({ type, path, object }) {
    const effects = await deletionEffects(type, object);
    const options = CASCADES.map(([value, name]) => h("option", { value }, name));
    const cascade = h("select", null, options);
    const dependents = () => effects(cascade.value === "Orphan");
    const details = h("div");
    const render = () => update(details, dependentsView(dependents()));
    cascade.addEventListener("input", render);
    render();
    return {
      effect: [LOSSES[type.id], "This cannot be undone."].filter(Boolean).join(" "),
      fields: [field("Owned objects", cascade)],
      details,
      affected: () => affectedNames(dependents()),
      run(send, { preconditions }) {
        const terms = { propagationPolicy: cascade.value, preconditions };
        const body = { apiVersion: "v1", kind: "DeleteOptions", ...terms };
        return send("DELETE", path, { body });
      },
    };
  },
};
