# The objects of the sequences, and the values that they write. No controller changes more than their status.
- path: /api/v1/namespaces/NAMESPACE/configmaps
  object: {apiVersion: v1, kind: ConfigMap}
  fields:
    <<: &metadata
      /metadata/labels/tier: [web, db]
      /metadata/annotations: [{}, {p: "1"}, {p: "2", q: "2"}]
      /metadata/finalizers: [[], [example.com/p], [example.com/q, example.com/p]]
    /data: [{}, {p: "1"}, {p: "2", q: ""}]
    /data/q: ["1", "3"]
    /binaryData/r: [AA==]
    /immutable: [false, false, true]

- path: /api/v1/namespaces/NAMESPACE/serviceaccounts
  object: {apiVersion: v1, kind: ServiceAccount}
  fields:
    <<: *metadata
    /automountServiceAccountToken: [true, false]
    /imagePullSecrets: [[], [{name: p}], [{name: q}, {name: p}]]
    /secrets: [[{name: p}], [{name: q}]]
  subresources:
  - name: token
    writes: [create]
    object: {apiVersion: authentication.k8s.io/v1, kind: TokenRequest, spec: {audiences: [vault]}}
    fields: {/spec/expirationSeconds: [1, 600, 7200], /spec/audiences: [[p, q]]}

- path: /api/v1/namespaces/NAMESPACE/pods
  object:
    apiVersion: v1
    kind: Pod
    spec: {schedulerName: none, automountServiceAccountToken: false, containers: [{name: main, image: "app:1"}]}
  fields:
    <<: *metadata
    /spec/activeDeadlineSeconds: [5000, 9000]
    /spec/schedulingGates: [[], [{name: p}], [{name: p}, {name: q}]]
    /spec/containers:
    - [{name: main, image: "app:2"}]
    - [{name: main, image: "app:1", resources: {limits: {cpu: 0.5, hugepages-2Mi: 0}}}]
  subresources:
  - name: eviction
    writes: [create]
    object: {apiVersion: policy/v1, kind: Eviction}
    fields: {/deleteOptions: [{}, {gracePeriodSeconds: 5}, {dryRun: [All]}, {preconditions: {uid: other}}]}

- path: /apis/apps/v1/namespaces/NAMESPACE/deployments
  object:
    apiVersion: apps/v1
    kind: Deployment
    spec:
      paused: true
      selector: {matchLabels: {app: web}}
      template: {metadata: {labels: {app: web}}, spec: {containers: [{name: main, image: "app:1"}]}}
  fields:
    <<: *metadata
    /spec/replicas: [0, 2, 3, -1]
    /spec/minReadySeconds: [0, 5]
    /spec/strategy: [{}, {type: Recreate}, {rollingUpdate: {maxSurge: 1}}]
    /spec/template/spec/nodeSelector: [{}, {p: "1"}, {q: "2"}]
    /spec/template/spec/containers:
    - [{name: main, image: "app:2", args: [p]}]
    - [{name: side, image: "side:1"}, {name: main, image: "app:1", ports: [{containerPort: 80}]}]
    - [{name: main, image: "app:1", env: [{name: P, value: "1"}], resources: {requests: {memory: 1024Mi}}}]
  subresources:
  - &scale
    name: scale
    writes: [apply, replace, merge-patch, json-patch]
    object: {apiVersion: autoscaling/v1, kind: Scale}
    fields: {/spec/replicas: [0, 2, 4, -1]}

- path: /apis/compare.example.com/v1/namespaces/NAMESPACE/widgets
  object: {apiVersion: compare.example.com/v1, kind: Widget, spec: {colour: red}}
  fields:
    <<: *metadata
    /spec/replicas: [2, 3, 4, 50.0, 2.5]
    /spec/ratio: [1, 1.0, 0.25]
    /spec/serial: [1, 2, 3, 50.0]
    /spec/settings: [{}, {p: "1"}, {p: "2", q: "2"}]
    /spec/tags: [[], [p], [q, p]]
    /spec/args: [[], [p], [q, q]]
    /spec/free: [{}, {p: {q: 3.0}}, {p: [1]}]
    /spec/ports: [[], [{name: p, port: 1}], [{name: q}, {name: p, port: 2}]]
    /spec/unknown: [1]
  subresources:
  - *scale
  - name: status
    writes: [apply, replace, merge-patch]
    object: {apiVersion: compare.example.com/v1, kind: Widget}
    fields: {/status/replicas: [1, 2], /status/phase: [Ready, Failed]}
