#!/bin/sh
# Shows that a binary works on this host's architecture: smoke.sh STOA, as root. It runs the quickstart, and then a
# container with this host's glibc that renames a file under the seccomp profile RuntimeDefault.
set -eu
[ $# = 1 ] || { echo "usage: $0 STOA" >&2; exit 2; }
stoa=$1
here=$(dirname "$0")
work=$(mktemp -d)
trap '[ $? = 0 ] || tail -n 30 "$work"/*/logs/*.log; rm -rf "$work"' EXIT

"$stoa" up --data-dir "$work/quickstart" -f "$here/../../manifests/examples/quickstart.yaml" --exit-when-done \
    --timeout 10m
echo "ok: the quickstart on $(uname -m)"

for program in /bin/sh /bin/grep /bin/mv; do
    for file in $program $(ldd $program | grep -o '/[^ ]*'); do
        install -D "$file" "$work/root$file"
    done
done
touch "$work/root/old" "$work/root/new"
tar -C "$work/root" -cf "$work/layer" .
LAYER=$work/layer sh "$here/../images/image.sh" "$work/image"
cat > "$work/rename.yaml" <<END
apiVersion: v1
kind: Pod
metadata: {name: rename}
spec:
  restartPolicy: Never
  securityContext: {seccompProfile: {type: RuntimeDefault}}
  containers:
  - name: main
    image: oci:$work/image
    command:
    - sh
    - -exc
    - |
      grep '^Seccomp:.2' /proc/self/status
      # mv calls renameat only if the new name exists.
      mv /old /new
      test ! -e /old
END
"$stoa" up --data-dir "$work/rename" -f "$work/rename.yaml" --exit-when-done --timeout 10m
echo "ok: a rename under RuntimeDefault on $(uname -m)"
