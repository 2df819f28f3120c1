# A pool, a framework that uses Stoa's built-in scheduler, a reservation, five tasks that all
# succeed within a few seconds, and a replicated web server with its Service.
#
#   stoa up -f manifests/examples/quickstart.yaml --exit-when-done
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata:
  name: quickstart
spec:
  weight: 1
  policy: Priority
---
apiVersion: stoa.dev/v1
kind: Framework
metadata:
  name: quickstart
  namespace: default
spec:
  pool: quickstart
---
# Holds resources of one agent for the pool. Its tasks use them first, and other pools cannot.
# A task that has them names the reservation in its `spec.reservation`.
apiVersion: stoa.dev/v1
kind: Reservation
metadata:
  name: quickstart
  namespace: default
spec:
  pool: quickstart
  resources: {cpus: "0.1", mem: 16Mi}
---
# A program and its arguments, run without a shell.
apiVersion: stoa.dev/v1
kind: Task
metadata:
  name: hello
  namespace: default
  labels: {app: quickstart}
spec:
  framework: quickstart
  command: ["echo", "hello from Stoa"]
  resources: {cpus: "0.1", mem: 16Mi}
  priority: 10
---
# A pipeline needs an explicit shell.
apiVersion: stoa.dev/v1
kind: Task
metadata:
  name: count-words
  namespace: default
  labels: {app: quickstart}
spec:
  framework: quickstart
  command: ["/bin/sh", "-c", "cat /etc/passwd /etc/group | wc -w"]
  resources: {cpus: "0.5", mem: 64Mi}
---
# Prints the variables that Stoa sets, and one from `env`. It starts after `hello`, when the
# reservation is bound, and uses that unless another task has it.
apiVersion: stoa.dev/v1
kind: Task
metadata:
  name: show-environment
  namespace: default
  labels: {app: quickstart}
spec:
  framework: quickstart
  command: ["/bin/sh", "-c", "env | grep -E '^(STOA_|GREETING)' | sort"]
  after: {success: [hello]}
  env:
    GREETING: good morning
  resources: {cpus: "0.1", mem: 16Mi}
---
# The working directory is the task's own sandbox.
apiVersion: stoa.dev/v1
kind: Task
metadata:
  name: write-files
  namespace: default
  labels: {app: quickstart}
spec:
  framework: quickstart
  command:
  - /bin/sh
  - -c
  - |
    for part in 1 2 3; do
      echo "this is part $part" > "part-$part.txt"
    done
    cat part-*.txt > whole.txt
    ls -l
  resources: {cpus: "0.2", mem: 32Mi, disk: 1Mi}
---
# Runs long enough to be seen Running. It may use more memory than it requests, up to the limit.
apiVersion: stoa.dev/v1
kind: Task
metadata:
  name: take-a-breath
  namespace: default
  labels: {app: quickstart}
spec:
  framework: quickstart
  command: ["/bin/sh", "-c", "for i in 1 2 3; do echo breath $i; sleep 1; done"]
  resources: {cpus: "0.1", mem: 16Mi}
  limits: {mem: 64Mi}
  killPolicy: {gracePeriod: 1s}
---
# Three replicas of a web server, as processes of the host: they need no root and no image.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  namespace: default
spec:
  replicas: 3
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
      annotations:
        stoa.dev/pool: quickstart
        stoa.dev/host-ports: http        # each replica gets a free port, in $PORT_HTTP
    spec:
      runtimeClassName: process
      containers:
      - name: main
        # The agent starts every process, so /proc/self/exe is `stoa`, wherever it is installed.
        command: [/proc/self/exe, hello-server, "version 1 on $(STOA_TASK)"]
        ports: [{name: http, containerPort: 8080}]
        readinessProbe: {httpGet: {port: http}, periodSeconds: 1}
        resources: {requests: {cpu: 10m, memory: 16Mi}}
---
# One address for the replicas that are ready.
apiVersion: v1
kind: Service
metadata:
  name: web
  namespace: default
spec:
  selector: {app: web}
  ports: [{port: 8780, targetPort: http}]
