// How often a page polls, in virtual time and without a browser.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as settle } from "node:timers/promises";
import { poll } from "../../../apiserver/console/static/api/poll.js";

/** @type {[name: string, seconds: number, succeeds: boolean, hidden: boolean, starts: number[]][]} */
const CASES = [
  ["a fast request is repeated after 3 s", 0, true, false, [1, 4, 7, 10, 13]],
  ["a request that stays slow takes a tenth of the time", 2, true, false, [1, 6, 11, 31, 51]],
  ["so does a slow request that fails", 2, false, false, [1, 6, 11, 31, 51]],
  ["a failure is retried within 30 s", 10, false, false, [1, 14, 27, 67, 107]],
  ["a hidden tab sends nothing", 0, true, true, []],
];

for (const [name, seconds, succeeds, hidden, expected] of CASES) {
  test(name, async (t) => {
    let now = 0;
    t.mock.timers.enable({ apis: ["setTimeout"] });
    t.mock.method(performance, "now", () => now * 1000);
    Object.assign(globalThis, { document: Object.assign(new EventTarget(), { hidden }) });
    /** @type {number[]} */
    const starts = [];
    poll(new AbortController().signal, async () => {
      starts.push(now);
      if (seconds > 0) await new Promise((resolve) => setTimeout(resolve, seconds * 1000));
      return succeeds;
    });
    for (now = 1; now < 120; now++) {
      t.mock.timers.tick(1000);
      await settle();
    }
    assert.deepEqual(starts.slice(0, 5), expected);
  });
}
