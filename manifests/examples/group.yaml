# Gang scheduling: tasks that start together or not at all, on one agent or on any agents.
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: group}
spec: {weight: 1}
---
apiVersion: stoa.dev/v1
kind: Framework
metadata: {name: group, namespace: default}
spec: {pool: group}
---
# The entries become the tasks together-reader and together-writer, owned by the group.
apiVersion: stoa.dev/v1
kind: TaskGroup
metadata: {name: together, namespace: default}
spec:
  framework: group
  placement: SameAgent
  tasks:
  - name: writer
    spec:
      command: ["/bin/sh", "-c", "echo $STOA_TASK writes on $STOA_AGENT"]
      resources: {cpus: "0.2", mem: 16Mi}
  - name: reader
    spec:
      command: ["/bin/sh", "-c", "echo $STOA_TASK reads on $STOA_AGENT"]
      resources: {cpus: "0.2", mem: 16Mi}
---
apiVersion: stoa.dev/v1
kind: TaskGroup
metadata: {name: apart, namespace: default}
spec:
  framework: group
  tasks:
  - name: left
    spec:
      command: ["echo", "left"]
      resources: {cpus: "0.1", mem: 16Mi}
  - name: right
    spec:
      command: ["echo", "right"]
      resources: {cpus: "0.1", mem: 16Mi}
