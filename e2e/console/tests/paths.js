// The API paths that the console builds from names, without a browser.

import assert from "node:assert/strict";
import { test } from "node:test";
import { objectPath, pathOf } from "../../../apiserver/console/static/cluster/paths.js";

/** @type {any} */
const PODS = { group: "", apiVersion: "v1", plural: "pods", kind: "Pod", namespaced: true };

test("a name never addresses a collection or another path", () => {
  for (const wrong of ["", ".", "..", "a/status"]) {
    assert.throws(() => objectPath(PODS, "a", wrong), /not a valid name/);
    assert.throws(() => objectPath(PODS, wrong, "a"), /not a valid name|needs a namespace/);
  }
  assert.equal(objectPath(PODS, "a", "?b"), "/api/v1/namespaces/a/pods/%3Fb");
  assert.equal(pathOf(PODS, ""), "/api/v1/pods");
});
