# Backs up its namespace every night, and copies the backup to the rclone remote `backup`.
# docs/operate/backups.md has the commands that install it.
apiVersion: v1
kind: ServiceAccount
metadata: {name: backup}
---
# A backup reads Secrets and roles, and an export needs the permission for `exec`.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: backup}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: admin}
subjects: [{kind: ServiceAccount, name: backup}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: backup}
data:
  kubeconfig: |
    current-context: own
    contexts: [{name: own, context: {cluster: own, user: own}}]
    clusters:
      - name: own
        cluster:
          server: https://kubernetes.default.svc
          certificate-authority: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt
    users: [{name: own, user: {tokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token}}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: backup}
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A copy that hangs becomes a failure, which `stoa why` lists.
      activeDeadlineSeconds: 21600
      template:
        spec:
          serviceAccountName: backup
          restartPolicy: Never
          securityContext: {runAsUser: 65532, fsGroup: 65532}
          initContainers:
            - name: create
              image: stoa:VERSION      # your release; see "The image" in docs/start/install.md
              command: [stoa, backup, create, /scratch/backup, -n, $(NAMESPACE), --key-file, /config/key, --kubeconfig, /config/kubeconfig, --allow-incomplete]
              env: &env
                - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
                - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
              volumeMounts: &mounts
                - {name: config, mountPath: /config}
                - {name: scratch, mountPath: /scratch}
              # The files of all claims, and the results of ended work, must fit.
              resources: &resources
                requests: {ephemeral-storage: 1Gi}
                limits: {ephemeral-storage: 10Gi}
            - name: copy
              image: rclone/rclone:1.71
              command: [rclone, --config, /config/rclone.conf, copy, /scratch/backup, "backup:stoa/$(NAMESPACE)/$(POD)"]
              env: *env
              volumeMounts: *mounts
              resources: *resources
          # If a part is missing, the run fails here, after the other parts have been copied.
          containers:
            - name: verify
              image: stoa:VERSION
              command: [stoa, backup, verify, /scratch/backup, --key-file, /config/key]
              volumeMounts: *mounts
              resources: *resources
          volumes:
            - {name: scratch, emptyDir: {}}
            - name: config
              projected:
                sources: [{secret: {name: backup}}, {configMap: {name: backup}}]
