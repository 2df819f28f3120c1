// What needs attention: the list that `stoa why` prints without arguments.

import { poll } from "../api/poll.js";
import { ApiError, get } from "../api.js";
import { h, text, update } from "../dom.js";
import { count, withLocalTimes, withoutEscapes } from "../format.js";
import { query } from "../router.js";
import { card, errorState, loading } from "../widgets.js";
import { healthBadge } from "./health.js";
import { explanation, withDepths } from "./why.js";

/** Further rows are folded, so that the rest of the page stays in view. */
const ROWS_MAX = 8;

/** The reasons of the findings that say why a program fails. Its log only shows that it does. */
const CAUSES = new Set(
  `OutOfMemory RestartedAfterSuccess RestartedByProbe ProbeTimeout ProbePathMissing ProbePortClosed
  ImageMisspelt CommandMissing FileMissing NotExecutable ReadOnlyPath VolumeFull DeniedToUser
  CapabilityDropped PermissionMissing TokenNotMounted VariableMisspelt ServiceLinkVariable
  SecretEndsWithNewline PortTaken NothingOnLocalhost HostUnresolved NoClusterDns AwaitedHost
  ConnectionFails`.split(/\s+/),
);

/** The problems of a program that was killed. Its log says nothing of that; the first finding does. */
const KILLS = [
  "OOMKilled",
  "MemoryLimit",
  "MachineOutOfMemory",
  "DiskLimit",
  "Evicted",
  "Unhealthy",
  "DeadlineExceeded",
];

/**
 * The card is hidden if the user may not read the list.
 * @param {string} namespace empty for all namespaces
 * @param {AbortSignal} signal
 * @param {string} [resource] the plural of one kind. The card is then hidden while that has no problem
 */
export function problemsCard(namespace, signal, resource = "") {
  const body = h("div", null, loading());
  const element = card("Needs attention", body);
  element.hidden = resource !== "";
  poll(signal, async () => {
    try {
      const list = await get(`/apis/stoa.dev/v1/problems${query({ namespace, resource })}`, signal);
      element.hidden = resource !== "" && list.items.length === 0;
      update(body, problemList(list, namespace));
      return true;
    } catch (error) {
      const isWithheld = error instanceof ApiError && error.code === 403;
      if (isWithheld) element.hidden = true;
      update(body, !isWithheld && errorState(error));
      return false;
    }
  });
  return element;
}

/**
 * @param {import("../types/why.js").ProblemList} list
 * @param {string} shownNamespace
 */
function problemList({ items, omitted, progressing, unchecked }, shownNamespace) {
  const rows = items.map((problem) => problemRow(problem, shownNamespace));
  const rest = rows.splice(ROWS_MAX);
  const summary = [
    items.length > 0 ? count(items.length + omitted, "problem") : "No problems found",
    omitted > 0 && `the first ${items.length} are listed`,
    progressing > 0 && `${count(progressing, "task")} starting or stopping`,
  ];
  const more = h("summary", null, `${rest.length} more`);
  return [
    note(summary.filter(Boolean).join(" · ")),
    rows.length > 0 && h("ul", { class: "problems" }, rows),
    rest.length > 0 && h("details", null, more, h("ul", { class: "problems" }, rest)),
    unchecked.length > 0 && uncheckedList(unchecked),
  ];
}

/**
 * It is folded, because a tenant always has several entries, and can do nothing about them.
 * @param {string[]} unchecked
 */
function uncheckedList(unchecked) {
  const items = unchecked.map((what) => h("li", null, text(what)));
  const props = { class: "unchecked muted", key: "unchecked" };
  return h("details", props, h("summary", null, "What was not checked"), h("ul", null, items));
}

/**
 * One line that unfolds to the explanation.
 * @param {import("../types/why.js").Problem} problem
 * @param {string} shownNamespace
 */
function problemRow(problem, shownNamespace) {
  const { level, reason, namespace, title, why } = problem;
  const line = h(
    "summary",
    null,
    healthBadge(`${level}:${reason}`),
    h("strong", null, text(title ?? why.summary)),
    !shownNamespace && namespace && h("span", { class: "chip" }, text(namespace)),
    h("span", { class: "muted" }, text(withoutEscapes(shortCause(problem)))),
  );
  const details = h("details", null, line, h("div", { class: "why" }, explanation(why)));
  return h("li", { key: `${namespace} ${why.summary}` }, details);
}

/**
 * The server's `cause` is the log's error whenever there is a log. That is only right if no finding
 * explains the failure.
 * @param {import("../types/why.js").Problem} problem
 */
function shortCause({ reason, cause = "", why }) {
  const findings = withDepths(why.finding.children, 0).map(({ finding }) => finding);
  const fallback = KILLS.includes(reason) ? findings[0] : undefined;
  const found = findings.find((finding) => CAUSES.has(finding.reason)) ?? fallback;
  const words = found?.parts.map((part) => part.text).join("") ?? cause;
  const isLog = !found && findings.some((finding) => finding.reason === "Log");
  return isLog ? words : withLocalTimes(words);
}

/** @param {string} words */
function note(words) {
  return h("p", { class: "muted" }, text(words));
}
