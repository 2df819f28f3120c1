// The open offers of an external framework, and how its latest ones ended.

import { fieldEquals, watchObjects } from "../cluster/watch.js";
import { h, text, update } from "../dom.js";
import { objectLink } from "../router.js";
import { badge, card, errorState, loading, since, table, until } from "../widgets.js";
import { amounts } from "./facts.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */
/** @typedef {{at: string, agent: string, resources: Record<string, string>, outcome: string}} PastOffer */

/** The tab "Offers" pages through the others. */
const ROWS_MAX = 10;

/** @type {Record<string, import("../widgets.js").Tone>} */
const OUTCOME_TONES = { Accepted: "ok", Expired: "warn" };

/**
 * @param {import("../types/objects.js").LiveObject} live a Framework
 * @param {AbortSignal} signal
 */
export function offerCards(live, signal) {
  const { namespace, name } = live.object.metadata;
  const open = h("div", null, loading());
  const ended = h("div");
  const cards = [card("Open offers", open), card("Recent offers", ended)];
  watchObjects(
    `/apis/stoa.dev/v1/namespaces/${namespace}/offers`,
    { fieldSelector: fieldEquals("spec.framework", name) },
    signal,
    (offers) => update(open, openOffers(offers.filter(({ status }) => status?.phase === "Open"))),
    (error) => update(open, errorState(error)),
  );
  live.follow(signal, ({ spec, status }) => {
    for (const one of cards) one.hidden = spec.scheduler !== "External";
    update(ended, endedOffers(status?.demand?.lastOffers ?? []));
  });
  return cards;
}

/** @param {ApiObject[]} offers */
function openOffers(offers) {
  if (offers.length === 0) return note("None.");
  const rows = offers.slice(0, ROWS_MAX).map(openRow);
  return [
    table("Open offers", ["Name", "Agent", "Resources", "Reservation", "Expires in"], rows),
    offers.length > rows.length && note(`The first ${rows.length}. The tab Offers has all.`),
  ];
}

/** @param {ApiObject} offer */
function openRow({ metadata: { namespace, name }, spec }) {
  // The offer to a Mesos framework has a part for each reservation.
  const reservations = [spec, ...(spec.reserved ?? [])].flatMap((part) => part.reservation ?? []);
  return [
    h("a", { href: objectLink("offers", namespace, name) }, text(name)),
    ...offered(spec),
    text(reservations.join(", ") || "–"),
    until(spec.expiresAt),
  ];
}

/** @param {PastOffer[]} offers oldest first */
function endedOffers(offers) {
  if (offers.length === 0) return note("None has ended recently.");
  const rows = offers.map((offer) => [
    badge(offer.outcome, OUTCOME_TONES[offer.outcome]),
    ...offered(offer),
    [since(offer.at), " ago"],
  ]);
  return table("Recent offers", ["Outcome", "Agent", "Resources", "Ended"], rows.reverse());
}

/** @param {Pick<PastOffer, "agent" | "resources">} offer */
function offered({ agent, resources }) {
  return [
    h("a", { href: objectLink("agents", null, agent) }, text(agent)),
    h("div", { class: "row" }, amounts(resources)),
  ];
}

/** @param {string} words */
function note(words) {
  return h("p", { class: "muted" }, words);
}
