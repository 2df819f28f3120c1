# A pool, a framework that uses Stoa's built-in scheduler, and five tasks that all succeed within
# a few seconds.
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
# Prints the variables that Stoa sets, and one from `env`.
apiVersion: stoa.dev/v1
kind: Task
metadata:
  name: show-environment
  namespace: default
  labels: {app: quickstart}
spec:
  framework: quickstart
  command: ["/bin/sh", "-c", "env | grep -E '^(STOA_|GREETING)' | sort"]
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
