# The first tenant's workloads, and the login of its Mesos framework.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: DoNotSchedule
        labelSelector: {matchLabels: {app: web}}
      containers:
      - name: web
        image: box:1
        command: [httpd, -f, -v, -p, "8080", -h, /etc]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2, timeoutSeconds: 30}
        resources: {requests: {cpu: 250m, memory: 32Mi}}
---
# The database starts processes for each connection, as PostgreSQL does, and syncs each record.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: records}
spec:
  serviceName: records
  selector: {matchLabels: {app: records}}
  template:
    metadata: {labels: {app: records}}
    spec:
      containers:
      - name: records
        image: box:1
        env:
        - name: WRITE
          value: |
            #!/bin/sh
            printf 'Content-Type: text/plain\r\n\r\n'
            echo "$QUERY_STRING" | dd of=/data/records oflag=append conv=notrunc,fsync status=none 2>&1 && echo synced
        command:
        - sh
        - -c
        - |
          mkdir -p /data/cgi-bin && cd /data && touch records
          echo "$WRITE" > cgi-bin/write && chmod +x cgi-bin/write
          exec httpd -f -p 8080
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2, timeoutSeconds: 30}
        resources: {requests: {cpu: 500m, memory: 64Mi}}
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: records}
spec: {selector: {app: records}, ports: [{port: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: alpha}
spec:
  rules:
  - {host: web, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}}
  - host: records
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: records, port: {number: 8080}}}}]}
---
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
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit}
subjects: [{kind: ServiceAccount, name: keeper, namespace: alpha}]
