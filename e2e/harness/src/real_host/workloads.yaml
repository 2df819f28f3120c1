# The workloads that run through all steps. They report to the neighbour, 10.0.0.254.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      volumes: [{name: config, configMap: {name: web}}]
      containers:
      - name: web
        image: oci:/srv/image
        resources: {requests: {cpu: 50m, memory: 32Mi}}
        volumeMounts: [{name: config, mountPath: /config}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 4, timeoutSeconds: 30}
        command:
        - sh
        - -c
        - |
          trap 'exit 0' TERM
          read config < /config/value
          until wget -qO- "10.0.0.254/started/web/$config"; do sleep 1; done
          cat /proc/sys/kernel/random/boot_id > /tmp/boot
          httpd -f -p 8080 -h /tmp & wait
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
apiVersion: v1
kind: ConfigMap
metadata: {name: records}
data:
  # dd syncs only its file. `sync` could hide that the agent's files are not durable.
  write: |
    #!/bin/sh
    printf 'Content-Type: text/plain\r\n\r\n'
    dd of=/data/records oflag=append conv=notrunc,fsync status=none 2>&1 <<END && echo synced || echo failed

    $QUERY_STRING
    END
  # Writes blocks that the claim has not used before.
  grow: |
    #!/bin/sh
    printf 'Content-Type: text/plain\r\n\r\n'
    dd if=/dev/zero of=/data/large bs=1M count=24 conv=fsync status=none 2>&1 && echo synced
  main: |
    read boot < /proc/sys/kernel/random/boot_id
    log=/data/signals-$boot
    ln -sfn /data /www/data
    until wget -qO- 10.0.0.254/started/records; do sleep 1; done
    (trap 'echo "TERM to a child" >> $log' TERM; httpd -f -p 8080 -h /www & wait) &
    trap 'echo TERM >> $log' TERM
    wait
    # A second signal would arrive in this time.
    sleep 3
    echo exit >> $log
  pre-stop: |
    read boot < /proc/sys/kernel/random/boot_id
    log=/data/signals-$boot
    echo preStop >> $log
    nslookup -type=a web.default.svc.cluster.local && echo DNS >> $log
    for try in $(seq 20); do
      wget -qO- 10.0.0.254/gate/$boot && echo network >> $log && break
      sleep 1
    done
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: records}
spec:
  serviceName: records
  selector: {matchLabels: {app: records}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 128Mi}}}
  template:
    metadata: {labels: {app: records}}
    spec:
      terminationGracePeriodSeconds: 60
      volumes: [{name: scripts, configMap: {name: records, defaultMode: 493}}]
      containers:
      - name: records
        image: oci:/srv/image
        command: [sh, /www/cgi-bin/main]
        lifecycle: {preStop: {exec: {command: [sh, /www/cgi-bin/pre-stop]}}}
        resources: {requests: {cpu: 100m, memory: 64Mi}}
        volumeMounts: [{name: data, mountPath: /data}, {name: scripts, mountPath: /www/cgi-bin}]
---
apiVersion: v1
kind: Service
metadata: {name: records}
spec: {type: NodePort, selector: {app: records}, ports: [{port: 8080, nodePort: 30080}]}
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
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "stoa:mesos-frameworks"}
subjects: [{kind: ServiceAccount, name: keeper, namespace: default}]
