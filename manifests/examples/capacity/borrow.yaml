# A Job that is larger than its cluster, and a group that borrows agents from another. See docs/operate/capacity.md.
apiVersion: stoa.dev/v1
kind: AgentGroup
metadata: {name: partner}
spec:
  borrowed: true
  max: 2
  idleAfter: 10s
  template:
    resources: {cpus: "1", mem: 256Mi}
---
apiVersion: batch/v1
kind: Job
metadata: {name: overflow}
spec:
  completions: 12
  parallelism: 6
  template:
    spec:
      runtimeClassName: process
      restartPolicy: Never
      tolerations: [{key: stoa.dev/borrowed, operator: Exists}]
      containers:
      - name: main
        command: [sh, -c, "echo on $STOA_AGENT; sleep 10"]
        resources: {requests: {cpu: 500m, memory: 32Mi}}
