"""What a scheduler implements, sees and decides."""
import logging
from abc import ABC, abstractmethod
from collections.abc import Mapping
from functools import cached_property
from typing import NamedTuple

from ._objects import API_VERSION, Object
from ._offer import AgentOffer, Launch, OfferList, combine
from ._placement import TaskUnit
from ._scores import RoundScores

LOG = logging.getLogger("stoa_framework")

# The watched objects by name: under their kind, or for `Driver.watch` under their plural.
Cache = dict[str, dict[str, Object]]
KINDS = ("Offer", "Task", "Volume", "Reservation")
CREATED_KINDS = ("Task", "TaskGroup", "Volume", "Reservation")
PREEMPTION_COST = "stoa.dev/preemption-cost"


class Refusal(NamedTuple):
    """Why the server has refused a write. `cause` is a reason such as `AffinityViolated`."""

    cause: str
    message: str


class Round:
    """The state of a framework. Decisions are sent when `Scheduler.schedule` returns.

    `pending` has the units that can start now, in the order of the pool's queue; of a long queue in a large cluster,
    a part. `tasks` and `groups` are those of the framework; `volumes` and `reservations` are those of its namespace.
    `now` is in Unix seconds.
    """

    def __init__(
        self, cache: Cache, scores: RoundScores, refused: Mapping[str, set[str]], now: float, has_offers_on: bool = False
    ) -> None:
        self.now = now
        self.tasks: Mapping[str, Object] = cache["Task"]
        self.groups: Mapping[str, Object] = cache.get("TaskGroup", {})
        self.volumes: Mapping[str, Object] = cache["Volume"]
        self.reservations: Mapping[str, Object] = cache["Reservation"]
        # The watch may be ahead of the allocator, or behind it.
        pending = {name for name, task in self.tasks.items() if task.state == "Pending"}
        units = (unit for unit in scores.units if pending.issuperset(unit))
        self.pending = [TaskUnit([self.tasks[name] for name in unit], _scores=scores) for unit in units]
        self._cache = cache
        self._scores = scores
        self._refused = refused
        scores.has_offers_on = has_offers_on
        # None until the scheduler reads `offers`.
        self._combined: list[AgentOffer] | None = None
        self._created: list[Object] = []
        self._deleted: list[Object] = []
        self._killed: list[Object] = []
        # The agent of `choose`, or None for `withdraw`.
        self._chosen: dict[TaskUnit, dict[str, str] | None] = {}
        self._costs: dict[str, int] = {}
        self._waits: dict[str, str] = {}
        self._wants_offers = False
        self._is_finished = False

    @cached_property
    def offers(self) -> list[AgentOffer]:
        """The agents on which pending tasks can run, and those of the outstanding offers."""
        # A scheduler that sizes new tasks by `free` must see only what it can accept.
        enlarges = not self._scores.has_offers_on
        self._combined = combine(self._cache["Offer"].values(), self._scores, self._refused, enlarges)
        return OfferList(self._combined, self._scores)

    def objects(self, plural: str) -> Mapping[str, Object]:
        """Returns the objects of a resource that `Driver.watch` has named, by name."""
        if not plural.islower() or plural not in self._cache:
            raise KeyError(f"{plural} are not watched: call `watch` before `run`")
        return self._cache[plural]

    def choose(self, unit: TaskUnit, agent: str | Mapping[str, str]) -> None:
        """Lets a pending unit wait for this agent, even if it is full. The unit preempts there as a built-in one would.

        For a gang, `agent` may map the name of each task to its agent. The choice stays until `withdraw`, or another launch of the unit.
        """
        if unit._creates_objects:
            raise ValueError(f"{unit.name} creates or deletes objects, so it needs an offer: use `best_fit`")
        if not unit.is_launched:
            self._chosen[unit] = {task.name: agent if isinstance(agent, str) else agent[task.name] for task in unit.tasks}
            unit.is_launched = True

    def withdraw(self, unit: TaskUnit) -> None:
        """Withdraws a unit's choice, of this round or an earlier one. The unit stays pending."""
        if self._chosen.get(unit):
            unit.is_launched = False
        self._chosen[unit] = None

    def create(self, new: Object) -> None:
        """Creates a Task, TaskGroup, Volume or Reservation, unless it exists.

        Its framework and pool default to the scheduler's. The tasks of a TaskGroup then appear in `pending` as one unit.
        """
        if new.kind not in CREATED_KINDS:
            raise ValueError(f"a round creates a Task, a TaskGroup, a Volume or a Reservation, not a {new.kind}")
        if new.name not in self._cache.get(new.kind, {}):
            self._created.append(new)

    def delete(self, old: Object) -> None:
        """Deletes an object that the round shows. Later rounds show it until its agent has stopped or removed it."""
        if old.manifest.get("apiVersion", API_VERSION) != API_VERSION:
            raise ValueError(f"a round deletes a Task, a TaskGroup, a Volume or a Reservation, not a {old.kind}")
        if "deletionTimestamp" not in old.metadata:
            self._deleted.append(old)

    def set_preemption_cost(self, name: str, cost: int) -> None:
        """Says which tasks yield first: of the framework's tasks with equal priority, those with the lowest cost."""
        if not isinstance(cost, int):
            raise TypeError(f"a preemption cost is an integer, not {cost!r}")
        self._costs.pop(name, None)
        task = self.tasks.get(name)
        if task and task.annotations.get(PREEMPTION_COST, "0") != f"{cost:d}":
            self._costs[name] = int(cost)

    def kill(self, name: str) -> None:
        """Stops a task permanently, if it exists. A Pod is deleted."""
        task = self.tasks.get(name)
        if task and "pod" in task.spec:
            self.delete(task)
        elif task and not task.spec.get("killed"):
            self._killed.append(task)

    def wait(self, unit: TaskUnit, reason: str) -> None:
        """Says why a unit is not launched. `stoa why` shows it for as long as every round repeats it."""
        self._waits.update((task.name, reason) for task in unit.tasks)

    def request_offers(self) -> None:
        """Requests offers, which pending tasks do not need. Call it in every round that has a `TaskUnit.new` to launch."""
        self._wants_offers = True

    def finish(self) -> None:
        """Ends `Driver.run` after this round. Tasks keep running."""
        self._is_finished = True

    @property
    def _offers(self) -> list[AgentOffer]:
        """All offers with launches or real offers, whatever the scheduler has done to its list."""
        if self._combined is not None:
            return self._combined
        return combine(self._cache["Offer"].values(), RoundScores({"units": []}, self._scores.namespace), {}, False)

    @property
    def _launches(self) -> list[Launch]:
        return [launch for offer in self._combined or [] for launch in offer._launches]


class Scheduler(ABC):
    """Decides which tasks of a framework run where. All methods run on the thread that called `Driver.run`."""

    @abstractmethod
    def schedule(self, round: Round) -> None:
        """Called after any change, and twice a second. An earlier round's launch may have been refused."""

    def on_update(self, task: Object) -> None:
        """Called when a task's state, attempt or readiness has changed, and for every task at the start."""

    def on_deleted(self, task: Object) -> None:
        """Called with the last known state of a task that was deleted."""

    def on_refusal(self, name: str, refusal: Refusal) -> None:
        """Called when the server has refused this object, or a launched task has waited two seconds for its agent.

        A task then does not fit that agent for ten seconds.
        """
        is_routine = refusal.cause in ("OfferEnded", "MaxRunningReached")
        LOG.log(logging.DEBUG if is_routine else logging.WARNING, "%s was refused: %s", name, refusal.message)

    def on_warning(self, message: str) -> None:
        """Called with the warnings of the server and the driver, each at most once a minute."""
        LOG.warning("%s", message)
