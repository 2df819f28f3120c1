# Three ZooKeeper servers. Clients connect to zookeeper:2181.
#
#   manifests/examples/stateful/render.sh zookeeper /opt/zookeeper | stoa apply --wait -f -
#   stoa exec zookeeper-0 -- /config/client create /greeting hello
apiVersion: v1
kind: ConfigMap
metadata: {name: zookeeper}
data:
  zoo.cfg: |
    dataDir=/data
    clientPort=2181
    tickTime=2000
    initLimit=10
    syncLimit=5
    autopurge.purgeInterval=1
    admin.enableServer=false
    server.1=zookeeper-0.zookeeper-peers:2888:3888
    server.2=zookeeper-1.zookeeper-peers:2888:3888
    server.3=zookeeper-2.zookeeper-peers:2888:3888
  server: |
    #!/bin/bash -e
    echo $((${HOSTNAME##*-} + 1)) > /data/myid
    # A replaced Pod has a new address, and Java would remember the old one for 30 s.
    exec java -Xmx256m -Dsun.net.inetaddr.ttl=5 -cp 'lib/*' \
      org.apache.zookeeper.server.quorum.QuorumPeerMain /config/zoo.cfg
  # Unlike `ruok`, `srvr` shows whether the server is part of a quorum.
  ready: |
    #!/bin/bash -e
    exec 3<> /dev/tcp/127.0.0.1/2181
    echo srvr >&3
    grep -q ^Mode: <&3
  client: |
    #!/bin/bash
    exec java -Xmx64m -cp 'lib/*' org.apache.zookeeper.ZooKeeperMain -server zookeeper:2181 "$@"
---
apiVersion: v1
kind: Service
metadata: {name: zookeeper}
spec:
  selector: {app: zookeeper}
  ports: [{port: 2181}]
---
# No server is ready until a majority have found each other by name.
apiVersion: v1
kind: Service
metadata: {name: zookeeper-peers}
spec:
  selector: {app: zookeeper}
  clusterIP: None
  publishNotReadyAddresses: true
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: zookeeper}
spec:
  selector: {matchLabels: {app: zookeeper}}
  maxUnavailable: 1
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: zookeeper}
spec:
  replicas: 3
  serviceName: zookeeper-peers
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: zookeeper}}
  template:
    metadata: {labels: {app: zookeeper}}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534}
      containers:
      - name: zookeeper
        image: eclipse-temurin:17-jre
        workingDir: /dist
        command: [/config/server]
        readinessProbe: {exec: {command: [/config/ready]}, periodSeconds: 3, timeoutSeconds: 5}
        resources: {requests: {cpu: 100m, memory: 384Mi}}
        volumeMounts:
        - {name: dist, mountPath: /dist, readOnly: true}
        - {name: config, mountPath: /config}
        - {name: data, mountPath: /data}
      volumes:
      - {name: dist, hostPath: {path: /opt/zookeeper, type: Directory}}
      - {name: config, configMap: {name: zookeeper, defaultMode: 0555}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
