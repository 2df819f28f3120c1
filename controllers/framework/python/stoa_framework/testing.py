"""Tests a scheduler without a real cluster: one round with `RoundBuilder`, or many with `TestCluster`."""
import re
from dataclasses import dataclass, field

from ._objects import Json, Object
from ._round import KINDS, Cache, Round, Scheduler
from ._scores import RoundScores
from ._test_cluster import TestCluster

__all__ = ["RoundBuilder", "RoundOutcome", "TestCluster"]

NAME = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
NAME_CHARS_MAX = 253


@dataclass
class RoundOutcome:
    """What a scheduler has decided: the agent of each launched task, the reason of each waiting one, and so on."""

    launched: dict[str, str]
    waiting: dict[str, str]
    created: list[Object]
    deleted: list[Object]
    killed: set[str]
    declined: set[str]
    wants_offers: bool
    is_finished: bool
    preemption_costs: dict[str, int] = field(default_factory=dict)
    # The agent of each task of `Round.choose`, or None after `Round.withdraw`.
    chosen: dict[str, str | None] = field(default_factory=dict)


class RoundBuilder:
    """Makes a `Round`. It has no allocator, so only resources and reservations decide what fits.

    Manifests need no kind, name, framework or pool. Tasks with the same `spec.group` are a gang. The namespace is
    `default`. An invalid name raises `ValueError`. Only `TestCluster` checks the other fields.
    """

    def __init__(self) -> None:
        self._cache: Cache = {kind: {} for kind in (*KINDS, "TaskGroup")}
        self._now = 0.0

    def at(self, now: float) -> "RoundBuilder":
        """Sets `Round.now`."""
        self._now = now
        return self

    def offer(self, agent: str, spec: Json) -> "RoundBuilder":
        """Adds an offer of the agent, with this spec."""
        name = f"offer-{len(self._cache['Offer'])}"
        return self.object(Object.new("Offer", name, {"agent": agent, "pool": "default"} | spec))

    def task(self, name: str, manifest: Json) -> "RoundBuilder":
        """Adds a Task. It is pending, unless its status says otherwise."""
        return self.object(Object(manifest | {"kind": "Task", "metadata": manifest.get("metadata", {}) | {"name": name}}))

    def object(self, new: Object) -> "RoundBuilder":
        """Adds or replaces an object, such as one that an earlier round has created."""
        _check_name(new)
        self._cache[new.kind][new.name] = Object(new.manifest | {"metadata": new.metadata | {"uid": new.name}})
        return self

    def watch(self, plural: str, *manifests: Json) -> "RoundBuilder":
        """Sets what `Round.objects` returns for a resource."""
        self._cache[plural] = {watched.name: watched for watched in map(Object, manifests)}
        return self

    def build(self) -> Round:
        units: dict[str, list[Json]] = {}
        for name, task in self._cache["Task"].items():
            if task.state == "Pending":
                units.setdefault(task.spec.get("group", f"/{name}"), []).append({"name": name})
        return Round(self._cache, RoundScores({"units": list(units.values())}, "default"), {}, self._now)

    def run(self, scheduler: Scheduler) -> RoundOutcome:
        """Calls the scheduler as an instance does that has become active."""
        round = self.build()
        for task in round.tasks.values():
            scheduler.on_update(task)
        scheduler.schedule(round)
        launches = round._launches
        units = dict.fromkeys(it.unit for it in launches)
        new_tasks = [it.task for it in launches if "uid" not in it.task.metadata]
        created = round._created + [it for unit in units for it in unit._created] + new_tasks
        for new in created:
            _check_name(new)
        return RoundOutcome(
            launched={it.task.name: it.offer.agent for it in launches},
            waiting=round._waits,
            created=created,
            deleted=round._deleted + [it for unit in units for it in unit._deleted],
            killed={it.name for it in round._killed},
            declined={it.agent for it in round._offers if it._declined_for is not None},
            wants_offers=round._wants_offers,
            is_finished=round._is_finished,
            preemption_costs=round._costs,
            chosen={task.name: agents[task.name] if agents else None for unit, agents in round._chosen.items() for task in unit.tasks},
        )


def _check_name(new: Object) -> None:
    if len(new.name) > NAME_CHARS_MAX or not NAME.fullmatch(new.name):
        raise ValueError(f"a server would reject the {new.kind} {new.name!r}: a name has only a-z, 0-9, '-' and '.'")
