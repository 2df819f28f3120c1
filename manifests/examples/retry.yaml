# A task that fails twice and then succeeds. STOA_ATTEMPT is the attempt number, starting at 0.
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: retry}
spec: {weight: 1}
---
apiVersion: stoa.dev/v1
kind: Framework
metadata: {name: retry, namespace: default}
spec: {pool: retry}
---
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: third-time-lucky, namespace: default}
spec:
  framework: retry
  command:
  - /bin/sh
  - -c
  - |
    if [ "$STOA_ATTEMPT" -lt 2 ]; then
      echo "attempt $STOA_ATTEMPT fails on purpose" >&2
      exit 3
    fi
    echo "attempt $STOA_ATTEMPT succeeds"
  resources: {cpus: "0.1", mem: 16Mi}
  restartPolicy: OnFailure
  retry:
    maxAttempts: 5
    backoff: 500ms
