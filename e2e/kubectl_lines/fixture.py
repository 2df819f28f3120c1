"""The objects that exist before each command line. No agent runs, so no container starts."""
from typing import Any, NamedTuple

Object = dict[str, Any]

# The kinds that are compared, with their API version and resource. Owners precede their dependents.
KINDS = {
    "Namespace": ("v1", "namespaces"),
    "Node": ("v1", "nodes"),
    "ConfigMap": ("v1", "configmaps"),
    "Secret": ("v1", "secrets"),
    "Service": ("v1", "services"),
    "Deployment": ("apps/v1", "deployments"),
    "ReplicaSet": ("apps/v1", "replicasets"),
    "Job": ("batch/v1", "jobs"),
    "Pod": ("v1", "pods"),
}
RESOURCES = KINDS | {
    "LimitRange": ("v1", "limitranges"),
    "ResourceQuota": ("v1", "resourcequotas"),
    "RoleBinding": ("rbac.authorization.k8s.io/v1", "rolebindings"),
    **{
        kind: ("stoa.dev/v1", f"{kind.lower()}s")
        for kind in ("TaskGroup", "Task", "Offer", "Reservation", "Framework", "ResourcePool", "Agent", "Throttle", "Revocation")
    },
}
NAMESPACES = ["main", "other"]
REVISION = "deployment.kubernetes.io/revision"


class Key(NamedTuple):
    kind: str
    namespace: str
    name: str

    @staticmethod
    def of(stored: Object) -> "Key":
        return Key(stored["kind"], stored["metadata"].get("namespace", ""), stored["metadata"]["name"])


POD = Key("Pod", "main", "p")
POD_NODE = Key("Node", "", "busy")
CAPACITY = {"cpus": "1", "mem": "8Gi", "disk": "100Gi"}
# With this status the node takes the Pod. Only a bound Pod has a grace period, and is evicted by a drain.
AGENT_STATUS = {"capacity": CAPACITY, "allocatable": CAPACITY, "bootId": "b", "abilities": ["Images", "Mounts", "Seccomp", "Users"]}


def manifest(kind: str, name: str, app: str = "web", namespace: str = "", **fields: object) -> Object:
    metadata = {"name": name, "labels": {"app": app}, "annotations": {"app": app}}
    if namespace:
        metadata["namespace"] = namespace
    return {"apiVersion": RESOURCES[kind][0], "kind": kind, "metadata": metadata, **fields}


def workload_spec(image: str, **labels: str) -> Object:
    first = {"name": "app", "image": image, "env": [{"name": "A", "value": "1"}], "ports": [{"containerPort": 80}]}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [first, {"name": "side", "image": "side:1"}]}}
    return {"replicas": 0, "selector": {"matchLabels": labels}, "template": template}


def previous_revision() -> Object:
    """The Deployment `web` adopts this ReplicaSet, so that it has a rollout to undo."""
    spec = workload_spec("app:0", app="web", **{"pod-template-hash": "old"})
    replica_set = manifest("ReplicaSet", "web-old", "web", "main", spec=spec)
    replica_set["metadata"]["annotations"][REVISION] = "1"
    return replica_set


def pod() -> Object:
    container = {"name": "app", "image": "app:1", "resources": {"requests": {"cpu": "1m"}}}
    spec = {"containers": [container], "nodeName": POD_NODE.name, "automountServiceAccountToken": False}
    return manifest("Pod", POD.name, "web", POD.namespace, spec=spec)


# Only the fixture's Pod has requests. This rejects those of controllers, which would appear at an unknown time.
QUOTA = {"metadata": {"name": "no-pods"}, "spec": {"hard": {"pods": "0"}, "scopes": ["BestEffort"]}}
PORTS = [{"name": "http", "port": 80}, {"name": "https", "port": 443}]
OBJECTS = [
    manifest("Node", "n1", spec={"taints": [{"key": "gpu", "value": "a", "effect": "NoSchedule"}]}),
    manifest("Node", "n2", "db", spec={"unschedulable": True}),
    manifest("Node", POD_NODE.name, "none"),
    manifest("ConfigMap", "a", "web", "main", data={"k": "1", "old": "1"}),
    manifest("ConfigMap", "b", "db", "main", data={"k": "2"}),
    manifest("ConfigMap", "a", "web", "other", data={"k": "3"}),
    manifest("Secret", "a", "web", "main", data={"k": "MQ=="}),
    manifest("Secret", "b", "db", "main", data={"k": "Mg=="}),
    manifest("Secret", "a", "web", "other", data={"k": "Mw=="}),
    manifest("Service", "front", "web", "main", spec={"ports": PORTS}),
    previous_revision(),
    manifest("Deployment", "web", "web", "main", spec=workload_spec("app:1", app="web")),
    manifest("Deployment", "db", "db", "main", spec=workload_spec("db:1", app="db") | {"paused": True}),
    manifest("Deployment", "db", "db", "other", spec=workload_spec("db:1", app="db") | {"paused": True}),
    pod(),
]
