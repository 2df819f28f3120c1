# Two tasks bid for an agent with 5 CPUs. The one with the smaller request for its bid starts first.
#   stoa up --agent-resources 'cpus=5;mem=1Gi'
#   stoa apply --atomic -f manifests/examples/limited-price.yaml
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: price-a}
spec: {policy: LimitedPrice, quota: {limits: {cpus: "10"}}}
---
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: price-b}
spec: {policy: LimitedPrice, quota: {limits: {cpus: "10"}}}
---
apiVersion: stoa.dev/v1
kind: Framework
metadata: {name: bidder}
spec: {pool: price-a, pools: [price-b]}
---
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: t1}
spec: {framework: bidder, command: [sleep, "20"], resources: {cpus: "5"}, bid: 10, priority: 1}
---
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: t2}
spec: {framework: bidder, command: [sleep, "20"], resources: {cpus: "3"}, bid: 15, priority: 2}
