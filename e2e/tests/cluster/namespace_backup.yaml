apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  selector: {matchLabels: {app: db}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Mi}}}
  template:
    metadata: {labels: {app: db}}
    spec:
      runtimeClassName: process
      terminationGracePeriodSeconds: 1
      affinity:
        # Without the next rule, every claim would get this agent.
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [a1]}]}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: db}}}
      containers:
        - name: db
          command: [sh, -c, 'printf x >>data/starts; echo "starts: $(cat data/starts)."; exec sleep 600']
          volumeMounts: [{name: data, mountPath: data}]
