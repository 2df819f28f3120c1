# A primary and two standbys, for restore_namespace.py.
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 3
  serviceName: db
  selector: {matchLabels: {app: db}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 128Mi}}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 1000, fsGroup: 1000}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: db}}}
      containers:
        - name: postgres
          image: postgres:trial
          imagePullPolicy: Never
          envFrom: [{secretRef: {name: generated}}]
          env:
            - {name: PATH, value: "/bin:{{ .Values.programs }}"}
            - {name: PGDATA, value: /data/pg}
            - {name: PGHOST, value: 127.0.0.1}
            - {name: PGDATABASE, value: postgres}
            - {name: RELEASE, value: "{{ .Values.release }}"}
          volumeMounts: [{name: data, mountPath: /data}]
          readinessProbe: {exec: {command: [pg_isready]}, periodSeconds: 3, timeoutSeconds: 10}
          command:
            - sh
            - -ec
            - |
              if [ -e $PGDATA ]; then
                chmod 700 $PGDATA; rm -f $PGDATA/postmaster.pid
              elif [ $HOSTNAME = db-0 ]; then
                echo $PGPASSWORD >/tmp/password
                initdb -A scram-sha-256 --pwfile /tmp/password --wal-segsize 1
                echo 'host replication all all scram-sha-256' >>$PGDATA/pg_hba.conf
              else
                pg_basebackup -h db-0.db -D $PGDATA -R -c fast
              fi
              exec postgres -h '*' -k /tmp
