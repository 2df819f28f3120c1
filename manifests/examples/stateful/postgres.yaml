# PostgreSQL: postgres-0 is the primary, at postgres:5432, and postgres-1 an asynchronous standby. Nothing promotes the
# standby automatically. Change the password before you use this.
#
#   manifests/examples/stateful/render.sh postgres image:/usr/lib/postgresql/15 | stoa apply --wait -f -
#   stoa exec postgres-0 -- bin/psql -c 'select client_addr, state from pg_stat_replication'
apiVersion: v1
kind: Secret
metadata: {name: postgres}
stringData: {PGUSER: postgres, PGPASSWORD: change-me}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: postgres}
data:
  pg_hba.conf: |
    host all         all all scram-sha-256
    host replication all all scram-sha-256
  server: |
    #!/bin/bash -e
    # The directory gets its name last, so an interrupted first start leaves no half of a database.
    if [ ! -d /data/db ]; then
      rm -rf /data/new
      if [ "${HOSTNAME##*-}" = 0 ]; then
        bin/initdb -D /data/new -U "$PGUSER" --pwfile <(echo "$PGPASSWORD") -A scram-sha-256 -E UTF8 --locale C
      else
        bin/pg_basebackup -D /data/new -h postgres --write-recovery-conf --checkpoint fast
      fi
      mv /data/new /data/db
      sync /data
    fi
    # PostgreSQL refuses a directory that the group may write, which fsGroup can cause.
    chmod 0700 /data/db
    # The primary keeps 256 MB of its log for a standby that is down.
    exec bin/postgres -D /data/db -c hba_file=/config/pg_hba.conf -c 'listen_addresses=*' \
      -c unix_socket_directories= -c wal_keep_size=256MB
---
apiVersion: v1
kind: Service
metadata: {name: postgres}
spec:
  selector: {statefulset.kubernetes.io/pod-name: postgres-0}
  ports: [{port: 5432}]
---
# The standby takes read-only queries at postgres-1.postgres-members.
apiVersion: v1
kind: Service
metadata: {name: postgres-members}
spec:
  selector: {app: postgres}
  clusterIP: None
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres}
spec:
  replicas: 2
  serviceName: postgres-members
  selector: {matchLabels: {app: postgres}}
  template:
    metadata: {labels: {app: postgres}}
    spec:
      os: {name: linux}
      securityContext: {runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534}
      containers:
      - name: postgres
        image: postgres:15
        workingDir: /dist
        command: [/config/server]
        env: [{name: PGHOST, value: 127.0.0.1}]
        envFrom: [{secretRef: {name: postgres}}]
        # After SIGTERM, the server would wait for its clients to disconnect.
        lifecycle: {stopSignal: SIGINT}
        readinessProbe: {exec: {command: [bin/pg_isready]}, periodSeconds: 3, timeoutSeconds: 5}
        resources: {requests: {cpu: 100m, memory: 256Mi}}
        volumeMounts:
        - {name: dist, mountPath: /dist, readOnly: true}
        - {name: config, mountPath: /config}
        - {name: data, mountPath: /data}
      volumes:
      - {name: dist, hostPath: {path: /opt/postgresql, type: Directory}}
      - {name: config, configMap: {name: postgres, defaultMode: 0555}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
