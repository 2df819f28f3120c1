# A gang that needs two agents, and a group that starts them. See docs/operate/capacity.md.
apiVersion: stoa.dev/v1
kind: AgentGroup
metadata: {name: local}
spec:
  max: 3
  idleAfter: 10s
  template:
    resources: {cpus: "2", mem: 1Gi}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: train
  annotations: {stoa.dev/gang: "true"}
spec:
  completionMode: Indexed
  completions: 4
  parallelism: 4
  template:
    spec:
      runtimeClassName: process
      restartPolicy: Never
      containers:
      - name: worker
        command: [sh, -c, "echo worker $JOB_COMPLETION_INDEX on $STOA_AGENT; sleep 5"]
        resources: {requests: {cpu: "1", memory: 32Mi}}
