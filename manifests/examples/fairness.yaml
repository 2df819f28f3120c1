# Two pools with weights 1 and 3 and more work than fits: their shares settle at 1:3.
#
#   stoa up -f manifests/examples/fairness.yaml --exit-when-done     and in another terminal:
#   stoa get pools -w
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: silver}
spec: {weight: 1}
---
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: gold}
spec: {weight: 3}
---
apiVersion: stoa.dev/v1
kind: Framework
metadata: {name: silver, namespace: default}
spec: {pool: silver}
---
apiVersion: stoa.dev/v1
kind: Framework
metadata: {name: gold, namespace: default}
spec: {pool: gold}
---
# Each list item is a separate object. The YAML anchor avoids repeating the spec.
apiVersion: v1
kind: List
items:
- apiVersion: stoa.dev/v1
  kind: Task
  metadata: {name: silver-01, namespace: default}
  spec: &silver
    framework: silver
    command: ["sleep", "5"]
    resources: {cpus: "1", mem: 8Mi}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-02, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-03, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-04, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-05, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-06, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-07, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-08, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-09, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-10, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-11, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-12, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-13, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-14, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-15, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-16, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-17, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-18, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-19, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-20, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-21, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-22, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-23, namespace: default}, spec: *silver}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: silver-24, namespace: default}, spec: *silver}
- apiVersion: stoa.dev/v1
  kind: Task
  metadata: {name: gold-01, namespace: default}
  spec: &gold
    framework: gold
    command: ["sleep", "5"]
    resources: {cpus: "1", mem: 8Mi}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-02, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-03, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-04, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-05, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-06, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-07, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-08, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-09, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-10, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-11, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-12, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-13, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-14, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-15, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-16, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-17, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-18, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-19, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-20, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-21, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-22, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-23, namespace: default}, spec: *gold}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: gold-24, namespace: default}, spec: *gold}
