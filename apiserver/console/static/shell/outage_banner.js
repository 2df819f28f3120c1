// The banner that says that the page is not current.

import { followOutage } from "../api/connection.js";
import { h, text, update } from "../dom.js";
import { dateTime } from "../format.js";
import { notice } from "../widgets.js";

/** @param {AbortSignal} signal */
export function outageBanner(signal) {
  const banner = h("div", { class: "connection", "aria-live": "assertive" });
  followOutage((outage) => update(banner, outage && outageNotice(outage)), signal);
  return banner;
}

/** @param {import("../api/connection.js").Outage} outage */
function outageNotice({ reason, currentAt }) {
  const time =
    currentAt && h("time", { datetime: new Date(currentAt).toISOString() }, dateTime(currentAt));
  return notice(
    "warn",
    h("strong", null, "Connection lost. "),
    text(reason),
    time ? [". Data as of ", time] : ". This page may be out of date",
    ". Reconnecting…",
  );
}
