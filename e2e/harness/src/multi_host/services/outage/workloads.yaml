# Each container appends `start` to its journal in /runs.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: @REPLICAS@
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      tolerations: @TOLERATIONS@
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: web}}}
      volumes: [{name: runs, hostPath: {path: "@RUNS@"}}]
      containers:
      - name: web
        image: "@IMAGE@"
        command: [sh, -c, "echo start >> /runs/$HOSTNAME; trap 'exit 0' TERM; httpd -f -p 8080 -h /etc & wait"]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 5, timeoutSeconds: 30}
        resources: {requests: {cpu: 100m, memory: 32Mi}}
        volumeMounts: [{name: runs, mountPath: /runs}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
# It has no claim, which would tie it to its agent. Only its controller keeps it from running twice.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      tolerations: @TOLERATIONS@
      affinity: @PREFER_ZONE@
      volumes: [{name: runs, hostPath: {path: "@RUNS@"}}]
      containers:
      - name: db
        image: "@IMAGE@"
        command: [sh, -c, "trap 'echo stop >> /runs/db-0; exit 0' TERM; echo start >> /runs/db-0; sleep 86400 & wait"]
        resources: {requests: {cpu: 100m, memory: 32Mi}}
        volumeMounts: [{name: runs, mountPath: /runs}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: cron}
spec:
  schedule: "* * * * *"
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          volumes: [{name: runs, hostPath: {path: "@RUNS@"}}]
          containers:
          - name: cron
            image: "@IMAGE@"
            command: [sh, -c, "echo start >> /runs/cron"]
            resources: {requests: {cpu: 100m, memory: 32Mi}}
            volumeMounts: [{name: runs, mountPath: /runs}]
---
# The login of the Mesos framework.
apiVersion: v1
kind: ServiceAccount
metadata: {name: keeper}
---
apiVersion: v1
kind: Secret
metadata: {name: keeper, annotations: {kubernetes.io/service-account.name: keeper}}
type: kubernetes.io/basic-auth
stringData: {username: keeper, password: keeper}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: keeper}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "stoa:mesos-frameworks"}
subjects: [{kind: ServiceAccount, name: keeper, namespace: default}]
