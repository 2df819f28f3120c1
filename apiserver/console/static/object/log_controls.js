// The controls that the log of a task and the logs of a workload share. Their state is in the URL.

import { currentRoute, navigateWith } from "../router.js";
import { checkbox, select } from "../widgets.js";

/**
 * @param {string} label
 * @param {string} name of the parameter
 * @param {string[][]} options
 * @param {string} [selected]
 */
export function choice(label, name, options, selected = currentRoute().params[name]) {
  return select(label, options, selected ?? "", (value) => navigateWith({ [name]: value }));
}

/**
 * @param {string} label
 * @param {string} name of the parameter
 * @param {boolean} usual
 */
export function flag(label, name, usual) {
  return checkbox(label, (currentRoute().params[name] ?? String(usual)) === "true", (isOn) =>
    navigateWith({ [name]: isOn === usual ? null : String(isOn) }),
  );
}

export function streamChoice() {
  return choice("Stream", "stream", [["", "All"], ["Stdout"], ["Stderr"]]);
}

export function displayFlags() {
  return [
    flag("Follow", "follow", true),
    flag("Timestamps", "timestamps", false),
    flag("Wrap lines", "wrap", true),
  ];
}
