// The first tab of an object: why it is in its state, its fields, and its timeline.

import { isPermitted, may } from "../cluster/access.js";
import { ROLLOUT_TYPES, rolloutProgress } from "../cluster/rollout.js";
import { poolWeight } from "../components/pool_weight.js";
import { whyPanel } from "../components/why.js";
import { h, update } from "../dom.js";
import { restartable } from "../lifetime.js";
import { card } from "../widgets.js";
import { allocationCard } from "./allocation.js";
import { conditionsCard, containersCard, dataCard, drainCard, endpointsCard } from "./cards.js";
import { claimUsageCard } from "./claim_usage.js";
import { factList } from "./facts.js";
import { imagesCard } from "./images.js";
import { rulesCard } from "./ingress.js";
import { offerCards } from "./offers.js";
import { podSettingsCards } from "./pod_settings.js";
import { rolloutCard } from "./rollout.js";
import { timelineCard } from "./timeline.js";
import { networkCard, workloadUsageCard } from "./workload_cards.js";

/**
 * @param {import("../types/objects.js").LiveObject} live
 * @param {AbortSignal} signal
 */
export function summaryTab(live, signal) {
  const { type, path } = live;
  const [progress, details] = [h("div", { class: "contents" }), h("div", { class: "contents" })];
  const nextWhy = restartable(signal);
  const isIngress = type.id === "ingresses.networking.k8s.io";
  const conditions = h("div", { class: "contents" });
  /** @type {string[]} */
  let problems = [];
  const onLoad = (/** @type {import("../types/why.js").Why} */ { problemConditions = [] }) => {
    problems = problemConditions;
    update(conditions, conditionsCard(live.object, problems));
  };
  const why = whyPanel({ path, onLoad }, nextWhy());
  const whyCard = card("Why", why);

  live.follow(signal, (object) => {
    update(
      progress,
      ROLLOUT_TYPES.includes(type.id) && !rolloutProgress(object).isDone && rolloutCard(object),
      type.id === "agents.stoa.dev" && drainCard(object),
    );
    update(
      details,
      containersCard(type, object),
      type.id === "pods" && podSettingsCards(object),
      card("Details", factList(type, object)),
    );
    update(conditions, conditionsCard(object, problems));
    // A ConfigMap or a Role has no state to explain, unless its deletion is held up.
    const hasState = object.spec || object.status || object.metadata.deletionTimestamp;
    whyCard.hidden = live.isDeleted || !hasState;
    if (live.isDeleted) nextWhy();
    else why.refresh();
  });
  const isPool = type.id === "resourcepools.stoa.dev";
  const { namespace } = live.object.metadata;
  const main = h(
    "div",
    { class: "stack loads-in-order" },
    progress,
    type.id === "agents.stoa.dev" && allocationCard(live.object.metadata.name, signal),
    isIngress && rulesCard(live, signal),
    whyCard,
    ROLLOUT_TYPES.includes(type.id) && [
      may("list", "pods.metrics.k8s.io", namespace) && workloadUsageCard(live, signal),
      may("list", "services", namespace) && networkCard(live, signal),
    ],
    type.id === "persistentvolumeclaims" &&
      may("list", "usage.stoa.dev", namespace) &&
      claimUsageCard(live, signal),
    type.id === "frameworks.stoa.dev" &&
      may("watch", "offers.stoa.dev", namespace) &&
      offerCards(live, signal),
    isPool && isPermitted(live, { verb: "patch" }) && card("Weight", poolWeight(live, signal)),
    type.id === "services" &&
      may("watch", "endpointslices.discovery.k8s.io", namespace) &&
      endpointsCard(live.object, signal),
    (type.id === "secrets" || type.id === "configmaps") && dataCard(live, signal),
    details,
    conditions,
    type.id === "agents.stoa.dev" &&
      isPermitted(live, { verb: "get", subresource: "images" }) &&
      imagesCard(path, signal),
  );
  return h("div", { class: "summary" }, main, timelineCard(live, signal));
}
