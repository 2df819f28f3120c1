# One cluster of 4 CPUs for services and for batch jobs. run.sh adds HDFS and Spark.
#
# Services are guaranteed 3 CPUs. Batch jobs may use what the services leave, and are preempted when those need it.
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: services}
spec:
  quota: {guarantees: {cpus: "3"}, lend: true}
---
# Spark names this pool as its Mesos role.
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: batch}
spec: {weight: 1}
---
# Every Pod of this namespace is charged to the pool `services`.
apiVersion: v1
kind: Namespace
metadata:
  name: services
  annotations: {stoa.dev/pools: services}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: services}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata:
      labels: {app: web}
      annotations: {stoa.dev/host-ports: http}
    spec:
      runtimeClassName: process
      containers:
      - name: main
        command: [/proc/self/exe, hello-server, "hello from $(STOA_TASK)"]
        ports: [{name: http, containerPort: 8080}]
        readinessProbe: {httpGet: {port: http}, periodSeconds: 1}
        resources: {requests: {cpu: 500m, memory: 16Mi}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: services}
spec:
  selector: {app: web}
  ports: [{port: 8780, targetPort: http}]
