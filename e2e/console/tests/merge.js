// The editor's three-way merge and the lines of fields, without a browser.

import assert from "node:assert/strict";
import { test } from "node:test";
import { fieldLine } from "../../../apiserver/console/static/cluster/field_line.js";
import { mergeEdit } from "../../../apiserver/console/static/cluster/merge.js";
import { SchemaCursor } from "../../../apiserver/console/static/cluster/schema.js";

const KEYED = new SchemaCursor({}, { "x-kubernetes-list-map-keys": ["name"] });

/** @param {string} words such as `a1 b2`: each has an entry's name and its value */
const entries = (words) => words.split(" ").map(([name, value]) => ({ name, value }));

for (const [what, base, mine, theirs, merged, conflict] of [
  ["additions keep their places", "a1 b1", "a1 m1 b1", "t1 a1 b1", "t1 a1 m1 b1"],
  ["both removals hold", "a1 b1 c1", "b1 c1", "a1 b1", "b1"],
  ["her order holds", "a1 b1", "b1 a1", "a2 t1 b1", "b1 a2 t1"],
  ["their order holds", "a1 b1", "a2 b1", "b1 a1", "b1 a2"],
  ["she removes what they changed", "a1 b1", "b1", "a2 b1", "b1", "[name=a]"],
  ["she changes what they removed", "a1 b1", "a2 b1", "b1", "a2 b1", "[name=a]"],
  ["both add the same key", "a1", "a1 b1", "a1 b2", "a1 b1", "[name=b].value"],
  ["a repeated key makes it one field", "a1", "a1 a2", "a1 b1", "a1 a2", ""],
]) {
  test(`a list with keys: ${what}`, () => {
    const versions = { base: entries(base), mine: entries(mine), theirs: entries(theirs) };
    const conflicts = conflict === undefined ? [] : [conflict];
    assert.deepEqual(mergeEdit(versions, KEYED), { merged: entries(merged), conflicts });
  });
}

test("a list without keys is one field", () => {
  const versions = { base: { args: [1] }, mine: { args: [1, 2] }, theirs: { args: [0, 1] } };
  assert.deepEqual(mergeEdit(versions, SchemaCursor.UNKNOWN).conflicts, ["args"]);
});

test("a field's line is found, or else that of its closest ancestor", () => {
  const yaml = `kind: List
items:
- kind: Pod
  spec:
    # name: a comment
    containers:
      - name: a
        args:
        - name
      - env: [{name: b}]
        name: b
    nodeSelector:
      "a.b/c": d
- status: {}`.split("\n");
  const paths = ["containers[1].name", "containers[1].env[0]", "nodeSelector[a.b/c]", "missing"];
  const lines = paths.map((path) => fieldLine(yaml, 3, `spec.${path}`));
  assert.deepEqual(lines, [11, 10, 13, 4]);
  assert.equal(fieldLine(yaml, 3, "status"), 3);

  const json = JSON.stringify({ ports: [{ port: 1 }, { port: 2 }] }, null, 2).split("\n");
  assert.equal(fieldLine(json, 1, "ports[1].port"), 7);
});
