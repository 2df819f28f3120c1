# Waits for its gate. Its result is a page of the Deployment, so it needs DNS, a Service and the way out of the host.
# When interrupted, it exits with 0 and has no result.
apiVersion: batch/v1
kind: Job
metadata: {name: NAME}
spec:
  backoffLimit: 100
  template:
    spec:
      restartPolicy: POLICY
      containers:
      - name: job
        image: oci:/srv/image
        resources: {requests: {cpu: 50m, memory: 32Mi}}
        command:
        - sh
        - -c
        - |
          trap 'exit 0' TERM
          get() { timeout 10 wget -qO- "$1" 2> /dev/null; }
          until get 10.0.0.254/gate/NAME && page=`get web/boot` && get "10.0.0.254/result/NAME/$page"; do
            sleep 3 & wait
          done
