# Three Kafka nodes in KRaft mode, each a broker and a controller. Clients in the cluster start at kafka:9092.
#
#   manifests/examples/stateful/render.sh kafka /opt/kafka | stoa apply --wait -f -
#   echo hello | stoa exec -i kafka-0 -- bin/kafka-console-producer.sh --bootstrap-server kafka:9092 --topic greetings
apiVersion: v1
kind: ConfigMap
metadata: {name: kafka}
data:
  server: |
    #!/bin/bash -e
    cat > /tmp/server.properties <<END
    process.roles=broker,controller
    node.id=${HOSTNAME##*-}
    controller.quorum.voters=0@kafka-0.kafka-peers:9093,1@kafka-1.kafka-peers:9093,2@kafka-2.kafka-peers:9093
    controller.listener.names=CONTROLLER
    listeners=PLAINTEXT://:9092,CONTROLLER://:9093
    advertised.listeners=PLAINTEXT://$(hostname -f):9092
    log.dirs=/data/kafka
    num.partitions=3
    offsets.topic.num.partitions=3
    default.replication.factor=3
    min.insync.replicas=2
    END
    # Give each cluster an id of its own: bin/kafka-storage.sh random-uuid
    [ -e /data/kafka/meta.properties ] ||
      bin/kafka-storage.sh format --cluster-id c3RvYS1leGFtcGxlLWlkMA --config /tmp/server.properties
    # A replaced Pod has a new address, and Java would remember the old one for 30 s.
    export KAFKA_HEAP_OPTS=-Xmx512m KAFKA_OPTS=-Dsun.net.inetaddr.ttl=5
    exec bin/kafka-server-start.sh /tmp/server.properties
---
apiVersion: v1
kind: Service
metadata: {name: kafka}
spec:
  selector: {app: kafka}
  ports: [{port: 9092}]
---
# No node is ready until a majority have found each other by name.
apiVersion: v1
kind: Service
metadata: {name: kafka-peers}
spec:
  selector: {app: kafka}
  clusterIP: None
  publishNotReadyAddresses: true
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: kafka}
spec:
  selector: {matchLabels: {app: kafka}}
  maxUnavailable: 1
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: kafka}
spec:
  replicas: 3
  serviceName: kafka-peers
  podManagementPolicy: Parallel
  minReadySeconds: 10    # time to catch up, before an update stops the next node
  selector: {matchLabels: {app: kafka}}
  template:
    metadata: {labels: {app: kafka}}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534}
      containers:
      - name: kafka
        image: eclipse-temurin:17-jre
        workingDir: /dist
        command: [/config/server]
        env: [{name: LOG_DIR, value: /tmp/logs}]
        # The broker opens its port once it has joined the quorum.
        readinessProbe: {tcpSocket: {port: 9092}, periodSeconds: 3}
        resources: {requests: {cpu: 100m, memory: 768Mi}}
        volumeMounts:
        - {name: dist, mountPath: /dist, readOnly: true}
        - {name: config, mountPath: /config}
        - {name: data, mountPath: /data}
      volumes:
      - {name: dist, hostPath: {path: /opt/kafka, type: Directory}}
      - {name: config, configMap: {name: kafka, defaultMode: 0555}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}
