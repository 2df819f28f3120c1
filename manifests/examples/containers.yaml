# A task with multiple containers, and a task in an image. Neither needs internet access.
#
# The second task needs an image on its agent's host: sh e2e/images/image.sh /tmp/stoa-image
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: containers}
spec: {weight: 1}
---
apiVersion: stoa.dev/v1
kind: Framework
metadata: {name: containers, namespace: default}
spec: {pool: containers}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: containers, namespace: default}
data: {GREETING: hello from a ConfigMap}
---
# `prepare` completes before the others start. All containers share the sandbox as their working directory.
# To read one container's output: stoa logs several-processes -c reader
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: several-processes, namespace: default}
spec:
  framework: containers
  initContainers:
  - name: prepare
    command: ["/bin/sh", "-c", "echo \"$GREETING\" > message"]
    envFrom: [{configMapRef: {name: containers}}]
    resources: {requests: {cpu: 100m, memory: 16Mi}}
  containers:
  - name: writer
    command: ["/bin/sh", "-c", "for n in 1 2 3 4 5; do echo $n >> numbers; sleep 1; done; touch done"]
    readinessProbe: {exec: {command: ["test", "-s", "numbers"]}, periodSeconds: 1}
    resources: {requests: {cpu: 100m, memory: 16Mi}}
  - name: reader
    command: ["/bin/sh", "-c", "until [ -e done ]; do sleep 1; done; cat message numbers"]
    resources: {requests: {cpu: 100m, memory: 16Mi}}
---
# Runs as an unprivileged user that can write only to the sandbox, without a network.
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: in-an-image, namespace: default}
spec:
  framework: containers
  image: oci:/tmp/stoa-image
  command: ["/bin/sh", "-c", "id; cat /etc/settings/GREETING"]
  user: web
  securityContext: {readOnlyRootFilesystem: true}
  network: {mode: None}
  resources: {cpus: "0.1", mem: 16Mi}
  volumes: [{name: settings, configMap: {name: containers}}]
  volumeMounts: [{name: settings, mountPath: /etc/settings}]
