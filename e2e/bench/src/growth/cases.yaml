# The cases of `stoa-e2e bench-growth`. `cases.rs` describes the fields.
#
# CASE stands for the name of the case, and INDEX for the number of the object. An object's name defaults to
# CASE-INDEX, and its namespace to CASE. The objects of `setup` have the index 0.

# Kinds that can be created and listed, and have no case.
excluded:
- Offer.stoa.dev # Only the allocator makes offers.
- PeerSet.stoa.dev # The server writes one for each NetworkPolicy.
- PodBlock.stoa.dev # The server derives them from Agents.
- PodNetwork.stoa.dev # A cluster has one.
- RecoveryState.stoa.dev # A cluster has one.
- RunHistory.stoa.dev # The control plane writes them for ended runs.
- Upload.stoa.dev # The servers write them for what `stoa run` sends.

cases:
# Several kinds together. Each selector also has a label that all share, which an index must not rely on.
- name: application
  usual: 80
  nodes: 10
  idleMs: 600
  objects:
  - &deployment
    apiVersion: apps/v1
    kind: Deployment
    spec: &replicated
      replicas: 1
      selector: &selector {matchLabels: &labels {app: app-INDEX, all: growth}}
      template: &template
        metadata: {labels: *labels}
        spec: &pod
          containers:
          - {name: main, image: "localhost/simulated:1", resources: {requests: {cpu: 10m, memory: 16Mi}}}
  - &service {apiVersion: v1, kind: Service, spec: {selector: *labels, ports: [{port: 80}]}}
  - &budget {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {selector: *selector, maxUnavailable: 1}}
  - &policy
    apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    spec: {podSelector: *selector, ingress: [{from: [{podSelector: *selector}]}]}
  - &configMap {apiVersion: v1, kind: ConfigMap, metadata: {labels: *labels}, data: {key: value}}
- name: tenant
  usual: 200
  objects:
  - &namespace {apiVersion: v1, kind: Namespace}
  - &quota
    apiVersion: v1
    kind: ResourceQuota
    metadata: &ofTenant {namespace: CASE-INDEX}
    spec: {hard: {pods: "100", requests.cpu: "10"}}
  - &roleBinding
    apiVersion: rbac.authorization.k8s.io/v1
    kind: RoleBinding
    metadata: *ofTenant
    roleRef: {kind: ClusterRole, name: view}
    subjects: [{kind: User, name: CASE-INDEX}]
  - apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    metadata: *ofTenant
    spec: {podSelector: {}, ingress: [{from: [{podSelector: {}}]}]}

# Workloads.
- name: pod
  usual: 100
  nodes: 10
  objects: [&labelledPod {apiVersion: v1, kind: Pod, metadata: {labels: *labels}, spec: *pod}]
- {name: eviction, usual: 150, nodes: 10, idleMs: 600, setup: [*labelledPod, *budget], evict: eviction-0, objects: [*labelledPod]}
- {name: deployment, usual: 100, nodes: 10, objects: [*deployment]}
- name: replicaset
  usual: 100
  nodes: 10
  objects: [{apiVersion: apps/v1, kind: ReplicaSet, spec: *replicated}]
- name: replicationcontroller
  usual: 100
  nodes: 10
  objects: [{apiVersion: v1, kind: ReplicationController, spec: {selector: *labels, template: *template}}]
- name: statefulset
  usual: 100
  nodes: 10
  objects: [{apiVersion: apps/v1, kind: StatefulSet, spec: *replicated}]
- name: daemonset
  usual: 20
  nodes: 1
  objects: [{apiVersion: apps/v1, kind: DaemonSet, spec: {selector: *selector, template: *template}}]
- name: job
  usual: 100
  nodes: 10
  objects: [{apiVersion: batch/v1, kind: Job, spec: &job {template: {spec: {<<: *pod, restartPolicy: Never}}}}]
- name: cronjob
  usual: 100
  objects: [{apiVersion: batch/v1, kind: CronJob, spec: {schedule: "0 0 29 2 *", jobTemplate: {spec: *job}}}]
- name: horizontalpodautoscaler
  usual: 100
  objects:
  - apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: app-INDEX}, maxReplicas: 2}
- {name: poddisruptionbudget, usual: 100, idleMs: 600, objects: [*budget]}
- {name: podtemplate, usual: 100, objects: [{apiVersion: v1, kind: PodTemplate, template: *template}]}
- name: controllerrevision
  usual: 100
  objects: [{apiVersion: apps/v1, kind: ControllerRevision, revision: 1, data: {key: value}}]

# Scheduling.
- name: resourcepool
  usual: 20
  idleMs: 1100
  objects: [&pool {apiVersion: stoa.dev/v1, kind: ResourcePool, spec: {weight: 1}}]
- name: framework
  usual: 100
  idleMs: 1100
  setup: [*pool]
  objects: [&framework {apiVersion: stoa.dev/v1, kind: Framework, spec: {pool: CASE-0}}]
- name: task
  usual: 100
  nodes: 10
  setup: [*pool, *framework]
  objects:
  - apiVersion: stoa.dev/v1
    kind: Task
    spec: &task {framework: CASE-0, command: ["true"], resources: &resources {cpus: "0.01", mem: 16Mi}}
- name: taskgroup
  usual: 100
  nodes: 10
  setup: [*pool, *framework]
  objects: [{apiVersion: stoa.dev/v1, kind: TaskGroup, spec: {framework: CASE-0, tasks: [{name: main, spec: *task}]}}]
- name: reservation
  usual: 20
  nodes: 10
  idleMs: 1100
  setup: [*pool]
  objects: [{apiVersion: stoa.dev/v1, kind: Reservation, spec: {pool: CASE-0, resources: *resources}}]
- {name: agent, usual: 100, objects: [{apiVersion: stoa.dev/v1, kind: Agent, spec: {}}]}
- {name: node, usual: 100, objects: [{apiVersion: v1, kind: Node}]}
- name: agentgroup
  usual: 20
  objects: [{apiVersion: stoa.dev/v1, kind: AgentGroup, spec: {max: 1, template: {resources: {cpus: "1", mem: 1Gi}}}}]
- {name: priorityclass, usual: 20, objects: [{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, value: 1}]}
- {name: runtimeclass, usual: 20, objects: [{apiVersion: node.k8s.io/v1, kind: RuntimeClass, handler: process}]}

# Configuration and records.
- {name: namespace, usual: 100, objects: [*namespace]}
- {name: configmap, usual: 100, objects: [*configMap]}
- {name: secret, usual: 100, objects: [{apiVersion: v1, kind: Secret, stringData: {key: value}}]}
- {name: resourcequota, usual: 20, objects: [{<<: *quota, metadata: {}}]}
- name: limitrange
  usual: 20
  objects: [{apiVersion: v1, kind: LimitRange, spec: {limits: [{type: Container, max: {cpu: "1"}}]}}]
- {name: lease, usual: 100, objects: [{apiVersion: coordination.k8s.io/v1, kind: Lease, spec: {holderIdentity: a}}]}
- name: core-event
  usual: 100
  objects:
  - {apiVersion: v1, kind: Event, involvedObject: &about {kind: Pod, namespace: CASE, name: app-INDEX}, reason: Sample}
- name: event
  usual: 100
  objects:
  - apiVersion: events.k8s.io/v1
    kind: Event
    regarding: *about
    type: Normal
    reason: Sample
    action: Sample
    eventTime: "2026-01-01T00:00:00.000000Z"
    reportingController: example.com/growth
    reportingInstance: a

# Network.
- {name: service, usual: 100, objects: [*service]}
- name: endpoints
  usual: 100
  objects: [{apiVersion: v1, kind: Endpoints, subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{port: 80}]}]}]
- name: endpointslice
  usual: 100
  objects:
  - apiVersion: discovery.k8s.io/v1
    kind: EndpointSlice
    metadata: {labels: {kubernetes.io/service-name: app-INDEX}}
    addressType: IPv4
    endpoints: [{addresses: [192.0.2.1]}]
- name: ingress
  usual: 100
  objects:
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    spec:
      rules:
      - host: app-INDEX.example.com
        http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app-INDEX, port: {number: 80}}}}]}
- name: ingressclass
  usual: 20
  objects: [{apiVersion: networking.k8s.io/v1, kind: IngressClass, spec: {controller: example.com/growth}}]
- {name: networkpolicy, usual: 100, objects: [*policy]}
- name: ipaddress
  usual: 100
  objects:
  - apiVersion: networking.k8s.io/v1
    kind: IPAddress
    metadata: {name: "2001:db8::INDEX"}
    spec: {parentRef: {group: example.com, resource: gateways, name: app-INDEX}}

# Storage.
- name: persistentvolumeclaim
  usual: 100
  objects:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
- name: persistentvolume
  usual: 100
  objects:
  - apiVersion: v1
    kind: PersistentVolume
    spec:
      accessModes: [ReadWriteOnce]
      capacity: {storage: 1Mi}
      csi: {driver: &driver growth.example.com, volumeHandle: CASE-INDEX}
- name: volume
  usual: 100
  nodes: 1
  setup: [*pool]
  objects: [{apiVersion: stoa.dev/v1, kind: Volume, spec: {agent: host-1, pool: CASE-0, size: 1Mi}}]
- name: waiting-volume
  usual: 100
  nodes: 1
  setup: [*pool]
  objects: [{apiVersion: stoa.dev/v1, kind: Volume, spec: {agent: host-1, pool: CASE-0, size: 2Ti}}]
- name: volumeattachment
  usual: 100
  nodes: 1
  objects:
  - apiVersion: storage.k8s.io/v1
    kind: VolumeAttachment
    spec: {attacher: *driver, nodeName: host-1, source: {persistentVolumeName: CASE-INDEX}}
- {name: storageclass, usual: 20, objects: [{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: *driver}]}
- name: volumeattributesclass
  usual: 20
  objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, driverName: *driver, parameters: {iops: "1"}}]
- {name: csidriver, usual: 20, objects: [{apiVersion: storage.k8s.io/v1, kind: CSIDriver, spec: {}}]}
- {name: csinode, usual: 100, objects: [{apiVersion: storage.k8s.io/v1, kind: CSINode, spec: {drivers: []}}]}
- name: csistoragecapacity
  usual: 100
  objects: [{apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, storageClassName: local}]

# Access.
- {name: serviceaccount, usual: 100, objects: [{apiVersion: v1, kind: ServiceAccount}]}
- name: role
  usual: 100
  objects:
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: Role
    rules: &permissions [{apiGroups: [""], resources: [configmaps], resourceNames: [app-INDEX], verbs: [get]}]
- {name: rolebinding, usual: 100, objects: [{<<: *roleBinding, metadata: {}}]}
- name: clusterrole
  usual: 100
  objects: [{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, rules: *permissions}]
- {name: clusterrolebinding, usual: 100, objects: [{<<: *roleBinding, kind: ClusterRoleBinding, metadata: {}}]}
- {name: revocation, usual: 20, objects: [{apiVersion: stoa.dev/v1, kind: Revocation, spec: {user: CASE-INDEX}}]}
- {name: ingressparameters, usual: 5, objects: [{apiVersion: stoa.dev/v1, kind: IngressParameters, spec: {sslRedirect: true}}]}
- {name: throttle, usual: 20, objects: [{apiVersion: stoa.dev/v1, kind: Throttle, spec: {user: CASE-INDEX, requestsPerSecond: 1}}]}
- name: certificatesigningrequest
  usual: 20
  objects:
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    spec:
      signerName: example.com/growth
      usages: [client auth]
      request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHUU1FUUNBUUF3RVRFUE1BMEdBMVVFQXd3R1ozSnZkM1JvTUNvd0JRWURLMlZ3QXlFQVFURzVEcUV4dC9LUgpjaXlLV3luUzFFOWlFVDJ5Y0k3enpiRnVlNjNZUmQ2Z0FEQUZCZ01yWlhBRFFRQ0tLbWwzNy9iTldraE5QbFRGCjhoYS82M2pFUHd0OWlTWStNdW14ZURybFRJems1REM2d1U3alhEYjN4cm1zWmZCUnJJQnFDRG5VSHBWVGI3d3UKRGV3QgotLS0tLUVORCBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K

# Extensions. The rules match a resource that does not exist, so no webhook is called and no policy is evaluated.
- name: customresourcedefinition
  usual: 20
  idleMs: 400
  objects:
  - &definition
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: widgets.CASE-INDEX.example.com}
    spec:
      group: CASE-INDEX.example.com
      scope: Namespaced
      names: {kind: Widget, plural: widgets}
      versions:
      - name: v1
        served: true
        storage: true
        schema: {openAPIV3Schema: {type: object, properties: {size: {type: integer}}}}
- name: custom-resource
  usual: 100
  idleMs: 400
  setup: [*definition]
  objects: [{apiVersion: CASE-0.example.com/v1, kind: Widget, size: 1}]
- name: apiservice
  usual: 20
  objects:
  # Without a Service, the server has nothing to call.
  - apiVersion: apiregistration.k8s.io/v1
    kind: APIService
    metadata: {name: v1.CASE-INDEX.example.com}
    spec: {group: CASE-INDEX.example.com, version: v1, groupPriorityMinimum: 100, versionPriority: 1}
- name: validatingwebhookconfiguration
  usual: 20
  objects:
  - &webhooks
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingWebhookConfiguration
    webhooks:
    - name: growth.example.com
      clientConfig: {service: {namespace: CASE, name: absent}}
      sideEffects: None
      admissionReviewVersions: [v1]
      rules: &rules [{operations: [CREATE], apiGroups: [absent.example.com], apiVersions: [v1], resources: [absent]}]
- {name: mutatingwebhookconfiguration, usual: 20, objects: [{<<: *webhooks, kind: MutatingWebhookConfiguration}]}
- name: validatingadmissionpolicy
  usual: 20
  objects:
  - &validatingPolicy
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicy
    spec: {matchConstraints: {resourceRules: *rules}, validations: [{expression: "object.metadata.name != 'app-INDEX'"}]}
- name: validatingadmissionpolicybinding
  usual: 20
  setup: [*validatingPolicy]
  objects:
  - apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicyBinding
    spec: {policyName: CASE-0, validationActions: [Deny]}
- name: mutatingadmissionpolicy
  usual: 20
  objects:
  - &mutatingPolicy
    apiVersion: admissionregistration.k8s.io/v1
    kind: MutatingAdmissionPolicy
    spec:
      matchConstraints: {resourceRules: *rules}
      reinvocationPolicy: Never
      mutations:
      - patchType: JSONPatch
        jsonPatch: {expression: "[JSONPatch{op: 'add', path: '/app', value: 'app-INDEX'}]"}
- name: mutatingadmissionpolicybinding
  usual: 20
  setup: [*mutatingPolicy]
  objects:
  - {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingAdmissionPolicyBinding, spec: {policyName: CASE-0}}
