# HDFS: a NameNode at hdfs://hdfs:8020, and three DataNodes.
#
#   manifests/examples/stateful/render.sh hdfs /opt/hadoop | stoa apply --wait -f -
#   stoa exec namenode-0 -- /config/dfs -put /etc/passwd /passwd
apiVersion: v1
kind: ConfigMap
metadata: {name: hdfs}
data:
  core-site.xml: |
    <configuration>
      <property><name>fs.defaultFS</name><value>hdfs://hdfs:8020</value></property>
    </configuration>
  hdfs-site.xml: |
    <configuration>
      <property><name>dfs.namenode.name.dir</name><value>file:///data/name</value></property>
      <property><name>dfs.datanode.data.dir</name><value>file:///data/blocks</value></property>
      <property><name>dfs.datanode.ipc.address</name><value>0.0.0.0:9867</value></property>
      <!-- No Pod has the address of the Service. -->
      <property><name>dfs.namenode.rpc-bind-host</name><value>0.0.0.0</value></property>
      <!-- A DataNode registers before it is ready, and so before its address has a name. -->
      <property><name>dfs.namenode.datanode.registration.ip-hostname-check</name><value>false</value></property>
      <property><name>dfs.namenode.safemode.extension</name><value>0</value></property>
      <!-- With three DataNodes there is no spare one, so a write continues with two. -->
      <property><name>dfs.client.block.write.replace-datanode-on-failure.policy</name><value>NEVER</value></property>
      <property><name>dfs.webhdfs.enabled</name><value>false</value></property>
    </configuration>
  log4j.properties: |
    log4j.rootLogger=INFO,stderr
    log4j.appender.stderr=org.apache.log4j.ConsoleAppender
    log4j.appender.stderr.target=System.err
    log4j.appender.stderr.layout=org.apache.log4j.TTCCLayout
  # Runs a class of the distribution. Java 17 needs the --add flags, and Java 8 ignores them.
  hadoop: |
    #!/bin/bash
    export HADOOP_JARS=/config
    for dir in "$PWD"/share/hadoop/{common,hdfs,yarn,mapreduce}; do HADOOP_JARS+=":$dir:$dir/*:$dir/lib/*"; done
    exec java -cp "$HADOOP_JARS" -Xmx256m -Dsun.net.inetaddr.ttl=5 -XX:+IgnoreUnrecognizedVMOptions \
      --add-opens=java.base/java.{lang,util}=ALL-UNNAMED --add-exports=java.security.jgss/sun.security.krb5=ALL-UNNAMED "$@"
  namenode: |
    #!/bin/bash -e
    class=org.apache.hadoop.hdfs.server.namenode.NameNode
    [ -e /data/name/current/VERSION ] || /config/hadoop $class -format -nonInteractive
    exec /config/hadoop $class
  dfs: |
    #!/bin/bash
    exec /config/hadoop org.apache.hadoop.fs.FsShell "$@"
---
# Its address stays when the NameNode's Pod is replaced.
apiVersion: v1
kind: Service
metadata: {name: hdfs}
spec:
  selector: {app: namenode}
  ports: [{port: 8020}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: datanode}
spec:
  selector: {matchLabels: {app: datanode}}
  maxUnavailable: 1
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: namenode}
spec:
  selector: {matchLabels: {app: namenode}}
  template:
    metadata: {labels: {app: namenode}}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534}
      containers:
      - name: namenode
        image: eclipse-temurin:8-jre
        workingDir: /dist
        command: [/config/namenode]
        # Ready in safe mode too: it leaves that only when the DataNodes have reached it through the Service.
        readinessProbe: {tcpSocket: {port: 8020}, periodSeconds: 3}
        resources: {requests: {cpu: 100m, memory: 384Mi}}
        volumeMounts:
        - {name: dist, mountPath: /dist, readOnly: true}
        - {name: config, mountPath: /config}
        - {name: data, mountPath: /data}
      volumes:
      - {name: dist, hostPath: {path: /opt/hadoop, type: Directory}}
      - {name: config, configMap: {name: hdfs, defaultMode: 0555}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
# A DataNode needs no name: its identity is on its volume, and clients get its address from the NameNode.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: datanode}
spec:
  replicas: 3
  podManagementPolicy: Parallel
  minReadySeconds: 5    # the port opens before the DataNode has registered
  selector: {matchLabels: {app: datanode}}
  template:
    metadata: {labels: {app: datanode}}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534}
      containers:
      - name: datanode
        image: eclipse-temurin:8-jre
        workingDir: /dist
        command: [/config/hadoop, org.apache.hadoop.hdfs.server.datanode.DataNode]
        readinessProbe: {tcpSocket: {port: 9867}, periodSeconds: 3}
        resources: {requests: {cpu: 100m, memory: 384Mi}}
        volumeMounts:
        - {name: dist, mountPath: /dist, readOnly: true}
        - {name: config, mountPath: /config}
        - {name: data, mountPath: /data}
      volumes:
      - {name: dist, hostPath: {path: /opt/hadoop, type: Directory}}
      - {name: config, configMap: {name: hdfs, defaultMode: 0555}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}
