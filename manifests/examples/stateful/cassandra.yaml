# Three Cassandra nodes. Clients in the cluster start at cassandra:9042. `cqlsh` needs an image with Python.
#
#   manifests/examples/stateful/render.sh cassandra /opt/cassandra | stoa apply --wait --timeout 10m -f -
#   stoa exec cassandra-0 -- bin/cqlsh cassandra -e 'select peer from system.peers'
apiVersion: v1
kind: ConfigMap
metadata: {name: cassandra}
data:
  server: |
    #!/bin/bash -e
    cat > /tmp/cassandra.yaml <<END
    cluster_name: example
    num_tokens: 4
    partitioner: org.apache.cassandra.dht.Murmur3Partitioner
    endpoint_snitch: SimpleSnitch
    seed_provider:
    - class_name: org.apache.cassandra.locator.SimpleSeedProvider
      parameters: [{seeds: "cassandra-0.cassandra-peers,cassandra-1.cassandra-peers"}]
    listen_address: $POD_IP
    rpc_address: $POD_IP
    start_native_transport: true
    commitlog_sync: batch
    commitlog_sync_batch_window_in_ms: 2
    commitlog_total_space_in_mb: 256
    END
    # Without these two, the script sizes the heap by the host's memory.
    export MAX_HEAP_SIZE=512M HEAP_NEWSIZE=128M CASSANDRA_LOG_DIR=/tmp
    exec bin/cassandra -f -Dcassandra.config=file:///tmp/cassandra.yaml -Dcassandra.storagedir=/data
---
apiVersion: v1
kind: Service
metadata: {name: cassandra}
spec:
  selector: {app: cassandra}
  ports: [{port: 9042}]
---
# The first node must find its own name among the seeds before it is ready.
apiVersion: v1
kind: Service
metadata: {name: cassandra-peers}
spec:
  selector: {app: cassandra}
  clusterIP: None
  publishNotReadyAddresses: true
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: cassandra}
spec:
  selector: {matchLabels: {app: cassandra}}
  maxUnavailable: 1
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: cassandra}
spec:
  replicas: 3
  serviceName: cassandra-peers
  podManagementPolicy: OrderedReady    # nodes that join at the same time refuse each other
  selector: {matchLabels: {app: cassandra}}
  template:
    metadata: {labels: {app: cassandra}}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534}
      containers:
      - name: cassandra
        image: eclipse-temurin:8-jre
        workingDir: /dist
        command: [/config/server]
        env: [{name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
        # The node opens its port once it has joined the ring.
        readinessProbe: {tcpSocket: {port: 9042}, periodSeconds: 3}
        resources: {requests: {cpu: 100m, memory: 1Gi}}
        volumeMounts:
        - {name: dist, mountPath: /dist, readOnly: true}
        - {name: config, mountPath: /config}
        - {name: data, mountPath: /data}
      volumes:
      - {name: dist, hostPath: {path: /opt/cassandra, type: Directory}}
      - {name: config, configMap: {name: cassandra, defaultMode: 0555}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}
