# YARN with MapReduce: a ResourceManager and two NodeManagers. Apply hdfs.yaml first. Jobs keep their data in HDFS, so
# these Pods need no claims.
#
#   manifests/examples/stateful/render.sh yarn /opt/hadoop | stoa apply --wait -f -
#   stoa exec resourcemanager-0 -- /config/example wordcount /passwd /counts
apiVersion: v1
kind: ConfigMap
metadata: {name: yarn}
data:
  yarn-site.xml: |
    <configuration>
      <property><name>yarn.resourcemanager.hostname</name><value>resourcemanager-0.yarn</value></property>
      <property><name>yarn.resourcemanager.scheduler.class</name>
        <value>org.apache.hadoop.yarn.server.resourcemanager.scheduler.fifo.FifoScheduler</value></property>
      <property><name>yarn.scheduler.minimum-allocation-mb</name><value>512</value></property>
      <!-- A NodeManager offers this much whatever its Pod has. Request 512 MiB more for the Pod. -->
      <property><name>yarn.nodemanager.resource.memory-mb</name><value>1024</value></property>
      <property><name>yarn.nodemanager.vmem-check-enabled</name><value>false</value></property>
      <property><name>yarn.nodemanager.aux-services</name><value>mapreduce_shuffle</value></property>
      <property><name>yarn.nodemanager.log-dirs</name><value>/tmp/logs</value></property>
      <!-- Containers get the class path of their NodeManager. -->
      <property><name>yarn.nodemanager.env-whitelist</name><value>HADOOP_JARS,JAVA_HOME,PATH</value></property>
      <property><name>yarn.application.classpath</name><value>$HADOOP_JARS</value></property>
    </configuration>
  mapred-site.xml: |
    <configuration>
      <property><name>mapreduce.framework.name</name><value>yarn</value></property>
      <property><name>yarn.app.mapreduce.am.resource.mb</name><value>512</value></property>
      <property><name>yarn.app.mapreduce.am.command-opts</name><value>-Xmx256m</value></property>
      <property><name>mapreduce.map.memory.mb</name><value>512</value></property>
      <property><name>mapreduce.reduce.memory.mb</name><value>512</value></property>
      <property><name>mapred.child.java.opts</name><value>-Xmx256m</value></property>
      <property><name>mapreduce.task.io.sort.mb</name><value>16</value></property>
    </configuration>
  # Runs one of Hadoop's example jobs.
  example: |
    #!/bin/bash
    exec /config/hadoop org.apache.hadoop.util.RunJar share/hadoop/mapreduce/hadoop-mapreduce-examples-*.jar "$@"
---
# Jobs reach NodeManagers and each other by name, on ports that they choose.
apiVersion: v1
kind: Service
metadata: {name: yarn}
spec:
  selector: {app: yarn}
  clusterIP: None
  publishNotReadyAddresses: true
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: resourcemanager}
spec:
  serviceName: yarn
  selector: {matchLabels: {app: yarn, role: resourcemanager}}
  template:
    metadata: {labels: {app: yarn, role: resourcemanager}}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534}
      containers:
      - name: resourcemanager
        image: eclipse-temurin:8-jre
        workingDir: /dist
        command: [/config/hadoop, org.apache.hadoop.yarn.server.resourcemanager.ResourceManager]
        readinessProbe: {tcpSocket: {port: 8032}, periodSeconds: 3}
        resources: {requests: {cpu: 100m, memory: 512Mi}}
        volumeMounts:
        - {name: dist, mountPath: /dist, readOnly: true}
        - {name: config, mountPath: /config}
      volumes:
      - {name: dist, hostPath: {path: /opt/hadoop, type: Directory}}
      - {name: config, projected: {defaultMode: 0555, sources: [configMap: {name: hdfs}, configMap: {name: yarn}]}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: nodemanager}
spec:
  replicas: 2
  serviceName: yarn
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: yarn, role: nodemanager}}
  template:
    metadata: {labels: {app: yarn, role: nodemanager}}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534}
      containers:
      - name: nodemanager
        image: eclipse-temurin:8-jre
        workingDir: /dist
        command: [/config/hadoop, org.apache.hadoop.yarn.server.nodemanager.NodeManager]
        readinessProbe: {tcpSocket: {port: 8042}, periodSeconds: 3}
        resources: {requests: {cpu: 500m, memory: 1536Mi}}
        volumeMounts:
        - {name: dist, mountPath: /dist, readOnly: true}
        - {name: config, mountPath: /config}
        - {name: scratch, mountPath: /tmp}
      volumes:
      - {name: dist, hostPath: {path: /opt/hadoop, type: Directory}}
      - {name: config, projected: {defaultMode: 0555, sources: [configMap: {name: hdfs}, configMap: {name: yarn}]}}
      # A NodeManager takes no work if its disk is 90 % full, so it gets one of its own.
      - {name: scratch, emptyDir: {sizeLimit: 2Gi}}
