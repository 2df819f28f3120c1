# kubernetes-csi/csi-driver-host-path on every agent, and the StorageClass `host-path` (docs/operate/csi.md).
# Replace the image by the plugin's, and /var/lib/stoa-agent by the data directory of your agents.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: csi-host-path, namespace: kube-system}
spec:
  selector: {matchLabels: {app: csi-host-path}}
  template:
    metadata: {labels: {app: csi-host-path}}
    spec:
      hostNetwork: true
      tolerations: [{operator: Exists}]
      containers:
        - name: plugin
          image: hostpathplugin
          args: [--endpoint=unix:///socket/csi.sock, --nodeid=$(NODE), --statedir=/data]
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          securityContext: {privileged: true}
          volumeMounts:
            - {name: socket, mountPath: /socket}
            - {name: data, mountPath: /data}
            # The agent names these paths in its calls, and must see what the plugin mounts there.
            - {name: volumes, mountPath: /var/lib/stoa-agent/csi/volumes, mountPropagation: Bidirectional}
      volumes:
        - {name: socket, hostPath: {path: /var/lib/stoa-agent/csi/plugins/host-path, type: DirectoryOrCreate}}
        - {name: volumes, hostPath: {path: /var/lib/stoa-agent/csi/volumes, type: DirectoryOrCreate}}
        - {name: data, hostPath: {path: /var/lib/csi-host-path, type: DirectoryOrCreate}}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: hostpath.csi.k8s.io}
spec: {podInfoOnMount: true, fsGroupPolicy: File, volumeLifecycleModes: [Persistent, Ephemeral]}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: host-path}
provisioner: hostpath.csi.k8s.io
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
