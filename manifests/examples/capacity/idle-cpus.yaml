# A service that requests both CPUs of an agent and hardly uses them, and a Job that runs on what is idle.
# See docs/operate/capacity.md.
apiVersion: v1
kind: Pod
metadata: {name: service}
spec:
  runtimeClassName: process
  containers:
  - name: main
    command: [sleep, "3600"]
    resources: {requests: {cpu: "2", memory: 32Mi}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: batch}
spec:
  template:
    metadata:
      annotations: {stoa.dev/revocable: "true"}
    spec:
      runtimeClassName: process
      restartPolicy: Never
      containers:
      - name: main
        command: [sh, -c, "head -c 1000000000 /dev/zero | sha256sum"]
        resources: {requests: {cpu: "1", memory: 32Mi}}
