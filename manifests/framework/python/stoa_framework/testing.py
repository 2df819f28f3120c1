"""Tests a scheduler without a cluster."""
from dataclasses import dataclass

from ._objects import Json, Object
from ._round import KINDS, Cache, Round, Scheduler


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


class RoundBuilder:
    """Makes a `Round`. It has no allocator, so only resources decide what fits.

    Manifests need no kind, name, framework or pool. Tasks with the same `spec.group` are a gang.
    """

    def __init__(self) -> None:
        self._cache: Cache = {kind: {} for kind in KINDS}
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
        self._cache[new.kind][new.name] = Object(new.manifest | {"metadata": new.metadata | {"uid": new.name}})
        return self

    def build(self) -> Round:
        units: dict[str, list[Json]] = {}
        for name, task in self._cache["Task"].items():
            if task.state == "Pending":
                units.setdefault(task.spec.get("group", f"/{name}"), []).append({"name": name})
        return Round(self._cache, {"units": list(units.values())}, {}, self._now)

    def run(self, scheduler: Scheduler) -> RoundOutcome:
        """Calls the scheduler as an instance does that has become active."""
        round = self.build()
        for task in round.tasks.values():
            scheduler.on_update(task)
        scheduler.schedule(round)
        launches = [launch for offer in round._offers for launch in offer._launches]
        units = dict.fromkeys(it.unit for it in launches)
        new_tasks = [it.task for it in launches if "uid" not in it.task.metadata]
        return RoundOutcome(
            launched={it.task.name: it.offer.agent for it in launches},
            waiting=round._waits,
            created=round._created + [it for unit in units for it in unit._created] + new_tasks,
            deleted=round._deleted + [it for unit in units for it in unit._deleted],
            killed={it.name for it in round._killed},
            declined={it.agent for it in round._offers if it._declined_for is not None},
            wants_offers=round._wants_offers,
            is_finished=round._is_finished,
        )
