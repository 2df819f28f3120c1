"""The transactions that carry a scheduler's decisions."""
from dataclasses import dataclass, field

from ._objects import API_VERSION, Json, Object, common, plural
from ._offer import AgentOffer, Launch
from ._round import PREEMPTION_COST

WAITING = "stoa.dev/waiting"
# The longest wait for the watch to show a write.
WATCH_TIMEOUT = 5


@dataclass
class Request:
    """One transaction. For accepts, `launches` has the tasks that each operation concerns."""

    operations: list[Json]
    launches: list[list[Launch]] = field(default_factory=list)
    is_retry: bool = False

    @property
    def is_choice(self) -> bool:
        return bool(self.operations[0]["subresource"] == "choice")


def owner_reference(owner: Object) -> Json:
    return {"apiVersion": API_VERSION, "kind": owner.kind, "name": owner.name, "uid": owner.metadata["uid"]}


def operation(verb: str, target: Object, body: Json, subresource: str | None = None) -> Json:
    path = {"resource": plural(target.kind), "namespace": target.metadata["namespace"], "name": target.name}
    return {"apiVersion": API_VERSION, **path, "subresource": subresource, "verb": verb, "body": body}


def deletion(old: Object) -> Json:
    return operation("delete", old, {"preconditions": {"uid": old.metadata["uid"]}})


def creation(framework: Object, new: Object) -> Json:
    metadata = new.metadata | {"namespace": framework.metadata["namespace"]}
    if new.kind != "Volume":
        new = new.with_defaults({"framework": framework.name})
    if new.kind in ("Volume", "Reservation"):
        new = new.with_defaults({"pool": framework.spec["pool"]})
    if new.kind == "Reservation":
        metadata.setdefault("ownerReferences", [owner_reference(framework)])
    manifest = new.manifest | {"metadata": metadata}
    return operation("create", Object(manifest), manifest)


def preemption_cost(task: Object, cost: int) -> Json:
    annotations = {PREEMPTION_COST: str(cost)}
    if "pod" not in task.spec:
        return operation("patch", task, {"metadata": {"uid": task.metadata["uid"], "annotations": annotations}})
    # The server derives the Task from its Pod.
    patch = {"metadata": {"uid": task.spec["pod"]["uid"], "annotations": annotations}}
    return operation("patch", task, patch) | {"apiVersion": "v1", "resource": "pods"}


def refuse_seconds(offer: AgentOffer) -> Json:
    # The shortest filter that the allocator has. Offers are suppressed when they are not wanted.
    return {"refuseSeconds": offer._declined_for or 1}


def accept(framework: Object, launches: list[Launch], is_retry: bool = False) -> Request:
    request = Request([], [], is_retry)
    for offer in dict.fromkeys(it.offer for it in launches):
        own = [it for it in launches if it.offer is offer]
        body = refuse_seconds(offer)
        body.update(tasks=[], conversions=[], offers=[it.name for it in offer.offers[1:]])
        for launch in own:
            task = launch.task
            is_new = "uid" not in task.metadata
            body["tasks"].append({"metadata": task.metadata, "spec": task.spec} if is_new else {"name": task.name})
            changes = _changes(framework, launch, body) if task is launch.unit.tasks[0] else []
            request.operations += changes
            request.launches += [[launch]] * len(changes)
        request.operations.append(operation("create", offer.offers[0], body, "accept"))
        request.launches.append(own)
    return request


def _changes(framework: Object, launch: Launch, body: Json) -> list[Json]:
    """Returns the writes that go with a launch, and lets them take their resources from the accept."""
    operations = [deletion(it) for it in launch.unit._deleted]
    pool = {"pool": launch.offer.offers[0].spec["pool"]}
    agent = {"agent": launch.offer.agent}
    source = {}
    # A Volume needs its reservation.
    for new in sorted(launch.unit._created, key=lambda it: it.kind == "Volume"):
        if new.kind == "Reservation":
            # Without the selector it would move to another agent during a drain.
            new = new.with_defaults(pool | {"agentSelector": {"matchAttributes": agent}})
            key = f"{framework.metadata['namespace']}/{new.name}"
            if part := common(launch.task.resources, new.resources):
                body["tasks"][-1]["reserved"] = {key: part}
            if "disk" in new.resources:
                source = {"reservation": key}
        if new.kind == "Volume":
            new = new.with_defaults(pool | agent | source)
        if new.kind in ("Volume", "Reservation"):
            body["conversions"].append({"kind": new.kind, "name": new.name})
        operations.append(creation(framework, new))
    return operations
