# Tasks that stay pending, each for a different reason. To see it: stoa why task/too-large
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: waits}
spec: {weight: 1}
---
# This pool is limited to a quarter of a CPU, whatever the cluster's capacity.
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: waits.narrow}
spec:
  weight: 1
  quota:
    limits: {cpus: "0.25"}
---
apiVersion: stoa.dev/v1
kind: Framework
metadata: {name: waits, namespace: default}
spec: {pool: waits}
---
apiVersion: stoa.dev/v1
kind: Framework
metadata: {name: narrow, namespace: default}
spec: {pool: waits.narrow}
---
# Exceeds the capacity of every agent.
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: too-large, namespace: default}
spec:
  framework: waits
  command: ["echo", "this is a large host"]
  resources: {cpus: "1000", mem: 64Mi}
---
# No agent has the attribute.
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: too-choosy, namespace: default}
spec:
  framework: waits
  command: ["echo", "found a rack on the moon"]
  resources: {cpus: "0.1", mem: 16Mi}
  constraints:
  - attribute: rack
    operator: In
    values: [moon-1, moon-2]
---
# Exceeds its pool's limit.
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: over-quota, namespace: default}
spec:
  framework: narrow
  command: ["echo", "the limit was raised"]
  resources: {cpus: "0.5", mem: 16Mi}
---
# Its framework does not exist yet.
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: no-framework, namespace: default}
spec:
  framework: not-there-yet
  command: ["echo", "somebody made the framework"]
  resources: {cpus: "0.1", mem: 16Mi}
