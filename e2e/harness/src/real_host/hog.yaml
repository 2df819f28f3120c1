# Has no limits, and uses more memory than the host has.
apiVersion: v1
kind: Pod
metadata: {name: hog}
spec:
  restartPolicy: Never
  volumes: [{name: memory, emptyDir: {medium: Memory}}]
  containers:
  - name: hog
    image: oci:/srv/image
    volumeMounts: [{name: memory, mountPath: /memory}]
    command: [sh, -c, "fallocate -l 600M /memory/file; exec dd if=/dev/zero of=/dev/null bs=1600M"]
