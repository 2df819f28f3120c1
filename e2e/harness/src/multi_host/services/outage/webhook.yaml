# The webhook judges every namespace but its own, and also what a new leader applies.
apiVersion: v1
kind: Namespace
metadata: {name: hooks}
---
apiVersion: v1
kind: Service
metadata: {name: guard, namespace: hooks}
spec: {selector: {app: guard}, ports: [{port: 443, targetPort: 8443}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: guard, namespace: hooks}
spec:
  selector: {matchLabels: {app: guard}}
  template:
    metadata: {labels: {app: guard}}
    spec:
      runtimeClassName: process
      tolerations: @TOLERATIONS@
      affinity: @PREFER_ZONE@
      containers:
      - name: guard
        command: [sh, -c, "echo start >> @RUNS@/guard; cd @WEBHOOK_DIR@ && exec haproxy -db -f webhook.cfg"]
        ports: [{containerPort: 8443}]
        readinessProbe: {tcpSocket: {port: 8443}, periodSeconds: 5, timeoutSeconds: 30}
        resources: {requests: {cpu: 100m, memory: 128Mi}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: guard}
webhooks:
- name: guard.example.com
  failurePolicy: Fail
  sideEffects: None
  timeoutSeconds: 5
  admissionReviewVersions: [v1]
  clientConfig: {service: {namespace: hooks, name: guard}, caBundle: @CA_BUNDLE@}
  namespaceSelector:
    matchExpressions: [{key: kubernetes.io/metadata.name, operator: NotIn, values: [hooks]}]
  rules:
  - {apiGroups: [""], apiVersions: [v1], resources: [pods, configmaps, namespaces], operations: [CREATE, UPDATE]}
