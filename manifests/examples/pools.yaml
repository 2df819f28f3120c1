# A pool in which an urgent task preempts others. On a cluster with two CPUs:
#
#   stoa up --agent-resources 'cpus=2;mem=2Gi'                      and in another terminal:
#   stoa apply -f manifests/examples/pools.yaml                     the urgent task goes first
#   stoa delete task/urgent
#   stoa apply -f manifests/examples/pools.yaml                     now all CPUs are in use, so it preempts
#   stoa events
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: shop}
spec:
  policy: Priority
  ageing: 10m
  preemption: LowerPriority
  quota:
    limits: {cpus: "8"}
---
apiVersion: stoa.dev/v1
kind: Framework
metadata: {name: shop, namespace: default}
spec: {pool: shop}
---
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: urgent, namespace: default}
spec:
  framework: shop
  command: ["/bin/sh", "-c", "echo the urgent task is running"]
  resources: {cpus: "1", mem: 8Mi}
  priority: 10
---
# Their restart policy requeues these tasks after they are preempted.
apiVersion: v1
kind: List
items:
- apiVersion: stoa.dev/v1
  kind: Task
  metadata: {name: report-1, namespace: default}
  spec: &report
    framework: shop
    command: ["sleep", "20"]
    resources: {cpus: "1", mem: 8Mi}
    restartPolicy: OnFailure
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: report-2, namespace: default}, spec: *report}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: report-3, namespace: default}, spec: *report}
- {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: report-4, namespace: default}, spec: *report}
