# A Deployment whose program crashes, and a Service with a typo in its selector.
#
#   stoa apply -f manifests/examples/broken-service.yaml
#   stoa why deployment/shop service/shop
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 2
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      runtimeClassName: process
      containers:
      - name: main
        command: [/bin/sh, -c, "echo cannot open shop.conf; exit 2"]
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  selector: {app: shopp}
  ports: [{port: 8781}]
