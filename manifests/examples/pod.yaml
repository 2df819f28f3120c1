# A Pod whose container is a process of the host. It needs neither root nor an image.
apiVersion: v1
kind: Pod
metadata: {name: first-pod}
spec:
  runtimeClassName: process
  restartPolicy: Never
  containers:
  - {name: main, command: [echo, hello]}
