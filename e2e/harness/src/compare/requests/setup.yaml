# What each server gets for a campaign, by path.
/api/v1/namespaces/NAMESPACE: {apiVersion: v1, kind: Namespace, metadata: {name: NAMESPACE}}

/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/NAMESPACE:
  apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingWebhookConfiguration
  metadata: {name: NAMESPACE}
  webhooks:
  - &webhook
    name: compare.example.com
    clientConfig: {url: WEBHOOK_URL/mutating, caBundle: CA_BUNDLE}
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: NAMESPACE}}
    sideEffects: None
    admissionReviewVersions: [v1]
    rules:
    - operations: [CREATE, UPDATE, DELETE]
      apiGroups: ["", apps]
      apiVersions: [v1]
      resources: [configmaps, pods, pods/eviction, serviceaccounts, serviceaccounts/token, deployments, deployments/scale]
    # Not the version of the requests.
    - {operations: ["*"], apiGroups: [compare.example.com], apiVersions: [v2], resources: ["*/*"]}

/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/NAMESPACE:
  apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingWebhookConfiguration
  metadata: {name: NAMESPACE}
  webhooks:
  - <<: *webhook
    clientConfig: {url: WEBHOOK_URL/validating, caBundle: CA_BUNDLE}

/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.compare.example.com:
  apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: widgets.compare.example.com}
  spec:
    group: compare.example.com
    scope: Namespaced
    names: {kind: Widget, plural: widgets}
    versions:
    - &version
      name: v1
      served: true
      storage: true
      subresources: {status: {}, scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            status: {type: object, properties: {replicas: {type: integer}, phase: {type: string}}}
            spec:
              type: object
              properties:
                colour: {type: string}
                replicas: {type: integer, default: 1}
                ratio: {type: number}
                serial: {type: integer, x-kubernetes-validations: [{rule: self > oldSelf}]}
                settings: {type: object, additionalProperties: {type: string}}
                tags: {type: array, items: {type: string}, x-kubernetes-list-type: set}
                args: {type: array, items: {type: string}}
                free: {type: object, x-kubernetes-preserve-unknown-fields: true}
                ports:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  items: {type: object, required: [name], properties: {name: {type: string}, port: {type: integer}}}
    - {<<: *version, name: v2, storage: false}
