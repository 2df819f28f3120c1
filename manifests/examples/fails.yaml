# Tasks that fail permanently: `stoa up -f ... --exit-when-done` reports them and exits non-zero.
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: fails}
spec: {weight: 1}
---
apiVersion: stoa.dev/v1
kind: Framework
metadata: {name: fails, namespace: default}
spec: {pool: fails}
---
# Not retried, which is the default.
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: fails-once, namespace: default}
spec:
  framework: fails
  command: ["/bin/sh", "-c", "echo this cannot work >&2; exit 7"]
  resources: {cpus: "0.1", mem: 16Mi}
---
# Fails on both of its two attempts.
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: fails-twice, namespace: default}
spec:
  framework: fails
  command: ["/no/such/program"]
  resources: {cpus: "0.1", mem: 16Mi}
  restartPolicy: OnFailure
  retry: {maxAttempts: 2, backoff: 200ms}
---
# Not affected by the other tasks' failures.
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: succeeds, namespace: default}
spec:
  framework: fails
  command: ["true"]
  resources: {cpus: "0.1", mem: 16Mi}
