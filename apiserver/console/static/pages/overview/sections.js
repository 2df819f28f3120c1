// The overview's lists: waiting tasks, recent events and replicas.

import { h, text } from "../../dom.js";
import { count, number, withLocalTimes, withoutEscapes } from "../../format.js";
import { link, objectLink, referenceLink } from "../../router.js";
import { badge, emptyState, since, table } from "../../widgets.js";

/** @type {Record<string, import("../../widgets.js").Tone>} */
const ROLE_TONES = { Leader: "ok", Candidate: "warn", Stopped: "bad", Unreachable: "bad" };

/**
 * @param {import("../../types/views.js").WaitingGroup[]} groups
 * @param {string} namespace
 */
export function waitingList(groups, namespace) {
  const others = [
    "A Job that waits for an earlier step has no tasks yet. See ",
    h("a", { href: link(["schedule"], { namespace }) }, "all waiting work"),
    ".",
  ];
  if (groups.length === 0) return emptyState("No task is waiting", others);
  return [
    h("ul", { class: "entries", tabindex: 0 }, groups.map(waitingGroup)),
    h("p", { class: "muted" }, others),
  ];
}

/** @param {import("../../types/views.js").WaitingGroup} group */
function waitingGroup(group) {
  const examples = group.examples.map(({ namespace, name }) => {
    const href = objectLink("tasks", namespace, name);
    return h("a", { href, key: href, title: `${namespace}/${name}` }, text(name));
  });
  const others = group.count - examples.length;
  return h(
    "li",
    { key: group.reason },
    h(
      "div",
      { class: "row" },
      badge(group.reason, "warn"),
      h("strong", null, count(group.count, "task")),
      h("span", { class: "muted push" }, "oldest ", since(group.since)),
    ),
    group.summary && h("p", null, text(withLocalTimes(group.summary))),
    h("div", { class: "row muted" }, examples, others > 0 && `and ${number(others)} more`),
  );
}

/** @param {import("../../types/views.js").RecentEvent[]} events */
export function eventList(events) {
  if (events.length === 0) return emptyState("No recent events");
  const entries = events.map(({ time, type, reason, message, count: times, object }) => {
    const href = referenceLink(object);
    return h(
      "li",
      { key: `${href} ${reason}` },
      h(
        "div",
        { class: "row" },
        badge(reason, type === "Warning" ? "warn" : "neutral"),
        h("a", { href }, text(`${object.kind.toLowerCase()}/${object.name}`)),
        text(withLocalTimes(withoutEscapes(message))),
      ),
      h("span", { class: "muted" }, times > 1 && `${number(times)}× · `, since(time)),
    );
  });
  return h("ul", { class: "entries", tabindex: 0 }, entries);
}

/** @param {import("../../types/views.js").Replica[]} replicas */
export function replicaTable(replicas) {
  const rows = replicas.map(({ name, role, address, lag }) => [
    h("strong", null, text(name)),
    badge(role, ROLE_TONES[role] ?? "neutral"),
    text(address),
    lag === null ? "unknown" : count(lag, "entry", "entries"),
  ]);
  return table("Replicas", ["Name", "Role", "Address", "Lag"], rows);
}
