"""Offers, and the search for the best ones with the allocator's scores."""
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from typing import NamedTuple

from ._objects import Json, Object, Resources, share, total

# An offer takes no further unit once it has this many tasks, so that its accept fits in a transaction.
TASKS_MAX = 256

Score = Callable[[Object, "AgentOffer"], float | None]


class RoundScores:
    """The response of `frameworks/NAME/scores`, as the launches of one round change it."""

    def __init__(self, response: Json) -> None:
        self.units: list[list[str]] = [[task["name"] for task in unit] for unit in response["units"]]
        scored = (task for unit in response["units"] for task in unit if "class" in task)
        self._by_task: dict[str, Json] = {task["name"]: response["classes"][task["class"]] for task in scored}
        self._counters: dict[int, list[float]] = defaultdict(list)

    def get(self, task: Object, agent: str) -> Json | None:
        """Returns None if the task is refused there, and an empty score if the task has none."""
        score: Json | None = self._by_task[task.name].get(agent) if task.name in self._by_task else {}
        steps = (score or {}).get("steps", [])
        return None if any(step.get("exclusive") and self._counters[step["counter"]] for step in steps) else score

    def cost(self, score: Json) -> float:
        return float(score["cost"]) + sum(sum(self._counters[step["counter"]]) for step in score.get("steps", []))

    def count(self, score: Json) -> None:
        for step in score.get("steps", []):
            self._counters[step["counter"]].append(step["cost"])

    def uncount(self, score: Json) -> None:
        for step in score.get("steps", []):
            self._counters[step["counter"]].pop()


class AgentOffer:
    """The outstanding offers of one agent and pool, as one. Tasks take the reserved resources first.

    `agent` is its name, `attributes` has its attributes and labels, and `free` is what the launches so far leave.
    """

    def __init__(self, offers: Sequence[Object], scores: RoundScores, refused: set[str]) -> None:
        spec = offers[0].spec
        self.offers = offers
        self.agent: str = spec["agent"]
        self.attributes: dict[str, str] = spec.get("labels", {}) | spec.get("attributes", {})
        self.free = total(*(it.resources for it in offers))
        self._reserved = total(*(it.resources for it in offers if "reservation" in it.spec))
        self._scores = scores
        self._refused = refused
        self._launches: list[Launch] = []
        self._declined_for: float | None = None

    @property
    def launched(self) -> list[Object]:
        """The tasks that this round has launched with the offer."""
        return [it.task for it in self._launches]

    def accept(self, unit: "TaskUnit") -> bool:
        """Launches all tasks of the unit on this agent, if they fit."""
        return unit.best_fit([self])

    def decline(self, seconds: float = 1) -> None:
        """Returns the free resources at once. Otherwise they are declined after two seconds."""
        self._declined_for = seconds

    def _push(self, launch: "Launch") -> None:
        self.free = _without(self.free, launch.needed)
        self._reserved = _without(self._reserved, launch.reserved)
        self._scores.count(launch.score)
        self._launches.append(launch)

    def _pop(self) -> None:
        launch = self._launches.pop()
        self.free = total(self.free, launch.needed)
        self._reserved = total(self._reserved, launch.reserved)
        self._scores.uncount(launch.score)


class Launch(NamedTuple):
    unit: "TaskUnit"
    task: Object
    offer: AgentOffer
    needed: Resources
    reserved: Resources
    score: Json
    # The scheduler's score, the source of the resources and the built-in score. The highest is the best.
    rank: tuple[float, ...]


@dataclass(eq=False)
class TaskUnit:
    """Tasks that are launched all or not at all: one task, a TaskGroup, or a gang of Pods."""

    tasks: list[Object]
    is_launched: bool = False
    _created: list[Object] = field(default_factory=list)
    _deleted: list[Object] = field(default_factory=list)

    @classmethod
    def new(cls, name: str, spec: Json, labels: dict[str, str] | None = None) -> "TaskUnit":
        """A task that its launch creates. It runs exactly once if its name follows from its work."""
        return cls([Object.new("Task", name, spec, labels)])

    @property
    def name(self) -> str:
        """The name of the first task."""
        return self.tasks[0].name

    @property
    def resources(self) -> Resources:
        return total(*(task.resources for task in self.tasks))

    def create(self, new: Object) -> None:
        """Creates an object if and only if the unit is launched. A Reservation or Volume is on the first task's agent."""
        self._created.append(new)

    def delete(self, old: Object) -> None:
        """Deletes an object if and only if the unit is launched."""
        self._deleted.append(old)

    def best_fit(self, offers: Sequence[AgentOffer], score: Score = lambda task, offer: 0) -> bool:
        """Launches each task on the offer with the highest score, or returns False and changes nothing.

        The built-in score breaks ties, and None excludes an offer. `score` sees only offers that fit.
        """
        if self.is_launched:
            return False
        offers = [it for it in offers if it._declined_for is None and len(it._launches) < TASKS_MAX]
        choices = [self._choices(task, offers, score) for task in self.tasks]
        if not all(choices):
            return False
        plan = [max(choices[0], key=lambda it: it.rank)] if len(choices) == 1 else self._plan_gang(choices, score)
        for launch in plan:
            launch.offer._push(launch)
        self.is_launched = bool(plan)
        return self.is_launched

    def _plan_gang(self, choices: list[list[Launch]], score: Score) -> list[Launch]:
        # Tasks with the fewest choices go first, and then the largest, so that others do not take their place.
        whole = self.resources
        members = []
        for own in sorted(choices, key=lambda own: (len(own), -share(own[0].needed, whole))):
            by_domain: dict[str, list[AgentOffer]] = {}
            for it in own:
                by_domain.setdefault(it.score.get("domain", ""), []).append(it.offer)
            members.append((own[0].task, by_domain))

        def plan(domain: str, key: Callable[[Launch], tuple[float, ...]]) -> list[Launch]:
            launches: list[Launch] = []
            for task, offers in members:
                fitting = self._choices(task, offers.get(domain) or offers.get("", []), score)
                if not fitting:
                    break
                launches.append(max(fitting, key=key))
                launches[-1].offer._push(launches[-1])
            for launch in reversed(launches):
                launch.offer._pop()
            return launches if len(launches) == len(members) else []

        # If the scores leave no offer for the last tasks, the tightest offers may.
        plans = (
            plan(domain, lambda it: it.rank) or plan(domain, lambda it: (share(it.needed, it.offer.free),))
            for domain in sorted({domain for _, offers in members for domain in offers})
        )
        return max(plans, key=lambda launches: [sum(column) for column in zip(*(it.rank for it in launches))])

    def _choices(self, task: Object, offers: Sequence[AgentOffer], score: Score) -> list[Launch]:
        created = self._created if task is self.tasks[0] else []
        needed = _with_objects(task, created) if created else task.resources
        reserves = any(it.kind == "Reservation" for it in created)
        # The launch itself may create the Volume.
        passable = (None, "VolumeUnavailable") if created else (None,)
        found = []
        for offer in offers:
            taken = share(needed, _without(offer.free, offer._reserved) if reserves else offer.free)
            builtin = offer._scores.get(task, offer.agent) if taken <= 1 and task.name not in offer._refused else None
            if builtin is None or builtin.get("refusal", {}).get("cause") not in passable:
                continue
            if (own := score(task, offer)) is not None:
                reserved = {} if reserves else common(needed, offer._reserved)
                source = bool(reserved) - offer.offers[0].spec.get("revocable", False)
                rank = (own, source, -(offer._scores.cost(builtin) if builtin else taken))
                found.append(Launch(self, task, offer, needed, reserved, builtin, rank))
        return found


def common(one: Resources, other: Resources) -> Resources:
    return {name: min(amount, other[name]) for name, amount in one.items() if amount and other.get(name)}


def _without(whole: Resources, part: Resources) -> Resources:
    return {name: amount - part.get(name, Decimal()) for name, amount in whole.items()}


def _with_objects(task: Object, created: list[Object]) -> Resources:
    """Returns what a launch takes from its offer. The task and the volumes lie within the reservations."""
    used = total(task.resources, *(it.resources for it in created if it.kind == "Volume"))
    reserved = total(*(it.resources for it in created if it.kind == "Reservation"))
    return _without(total(used, reserved), common(used, reserved))
