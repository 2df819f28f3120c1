// The deadline of a response's body, in virtual time and without a browser.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as settle } from "node:timers/promises";
import { withDeadline } from "../../../apiserver/console/static/api/deadline.js";

/** @type {[name: string, pauseSeconds: number, mayBeQuiet: boolean, outcome: string][]} */
const CASES = [
  ["a download may take any time while it progresses", 60, false, "xxx"],
  ["a download that stalls fails", 80, false, "TimeoutError"],
  ["a log may be quiet", 3600, true, "xxx"],
];

for (const [name, pauseSeconds, mayBeQuiet, expected] of CASES) {
  test(name, async (t) => {
    t.mock.timers.enable({ apis: ["setTimeout"] });
    const { readable, writable } = new TextEncoderStream();
    const response = await withDeadline(async () => new Response(readable), { mayBeQuiet });
    const outcome = response.text().catch((error) => error.name);

    const writer = writable.getWriter();
    for (let chunks = 0; chunks < 3; chunks++) {
      t.mock.timers.tick(pauseSeconds * 1000);
      writer.write("x").catch(() => {});
      await settle();
    }
    writer.close().catch(() => {});
    assert.equal(await outcome, expected);
  });
}
