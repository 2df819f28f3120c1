// What an agent's tasks request of its resources. Only the overview has these sums.

import { stream } from "../api.js";
import { h, update } from "../dom.js";
import { bytes, number } from "../format.js";
import { card, meter } from "../widgets.js";

/**
 * @param {string} agent
 * @param {AbortSignal} signal
 */
export function allocationCard(agent, signal) {
  const element = h("div", { class: "contents" });
  const onMessage = (/** @type {import("../types/views.js").Overview} */ { agents }) => {
    const tile = agents?.changed.find(([name]) => name === agent);
    if (!tile) return;
    const [, , , cpusUsed, cpus, memUsed, mem, gpusUsed, gpus] = tile;
    update(
      element,
      card(
        "Allocated",
        h(
          "div",
          { class: "meters" },
          meter("CPU cores", cpusUsed, cpus, number),
          meter("Memory", memUsed * 2 ** 20, mem * 2 ** 20, bytes),
          gpus > 0 && meter("GPUs", gpusUsed, gpus, number),
        ),
      ),
    );
  };
  // The page is complete without the card, so a refusal is not reported.
  stream("/apis/stoa.dev/v1/overview?watch=true", signal, onMessage, () => update(element));
  return element;
}
