# A reservation: its resources stay free for the pool `held`, even while tasks of `others` are pending.
# `stoa why task/others-1` shows the cause.
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: held}
spec:
  weight: 1
---
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: others}
spec:
  weight: 1
  quota:
    limits: {cpus: "64"}
---
apiVersion: stoa.dev/v1
kind: Framework
metadata: {name: held, namespace: default}
spec: {pool: held}
---
apiVersion: stoa.dev/v1
kind: Framework
metadata: {name: others, namespace: default}
spec: {pool: others}
---
apiVersion: stoa.dev/v1
kind: Reservation
metadata: {name: compute, namespace: default}
spec:
  pool: held
  count: 1
  resources: {cpus: "1", mem: 128Mi}
---
# Uses the reservation, because its framework belongs to the reservation's pool.
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: held-1, namespace: default}
spec:
  framework: held
  command: ["/bin/sh", "-c", "echo on reserved ground; sleep 2"]
  resources: {cpus: "1", mem: 64Mi}
---
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: others-1, namespace: default}
spec:
  framework: others
  command: ["sleep", "2"]
  resources: {cpus: "0.5", mem: 64Mi}
