"""What a scheduler implements, sees and decides."""
import logging
from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import NamedTuple

from ._objects import Json, Object
from ._placement import AgentOffer, RoundScores, TaskUnit

LOG = logging.getLogger("stoa_framework")

# The watched objects, by kind and name.
Cache = dict[str, dict[str, Object]]
KINDS = ("Offer", "Task", "Volume", "Reservation")


class Refusal(NamedTuple):
    """Why the server has refused a write. `cause` is a reason such as `AffinityViolated`."""

    cause: str
    message: str


class Round:
    """The state of a framework. Decisions are sent when `Scheduler.schedule` returns.

    `pending` has the units that can start now, oldest first, with at most 4,096 tasks. `tasks` are those of the
    framework; `volumes` and `reservations` are those of its namespace. `now` is in Unix seconds.
    """

    def __init__(self, cache: Cache, scores: Json, refused: Mapping[str, set[str]], now: float) -> None:
        self.now = now
        self.tasks: Mapping[str, Object] = cache["Task"]
        self.volumes: Mapping[str, Object] = cache["Volume"]
        self.reservations: Mapping[str, Object] = cache["Reservation"]
        shared = RoundScores(scores)
        combined: dict[tuple[bool, str, str], list[Object]] = {}
        for it in cache["Offer"].values():
            combined.setdefault((it.spec.get("revocable", False), it.spec["agent"], it.spec["pool"]), []).append(it)
        self.offers = [AgentOffer(combined[key], shared, refused.get(key[1], set())) for key in sorted(combined)]
        # The watch may be ahead of the allocator, or behind it.
        pending = {name for name, task in self.tasks.items() if task.state == "Pending"}
        self.pending = [TaskUnit([self.tasks[it] for it in unit]) for unit in shared.units if pending.issuperset(unit)]
        self._offers = list(self.offers)
        self._cache = cache
        self._created: list[Object] = []
        self._deleted: list[Object] = []
        self._killed: list[Object] = []
        self._waits: dict[str, str] = {}
        self._wants_offers = False
        self._is_finished = False

    def create(self, new: Object) -> None:
        """Creates a Task, Volume or Reservation, unless it exists. Its framework and pool default to the scheduler's."""
        if new.kind not in KINDS[1:]:
            raise ValueError(f"a round creates a Task, a Volume or a Reservation, not a {new.kind}")
        if new.name not in self._cache[new.kind]:
            self._created.append(new)

    def delete(self, old: Object) -> None:
        """Deletes an object that the round shows. Later rounds show it until its agent has stopped or removed it."""
        if "deletionTimestamp" not in old.metadata:
            self._deleted.append(old)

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
        """Requests offers although no task is pending. Call it in every round that has a `TaskUnit.new` to launch."""
        self._wants_offers = True

    def finish(self) -> None:
        """Ends `Driver.run` after this round. Tasks keep running."""
        self._is_finished = True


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
        """Called when the server has refused this object. A task then does not fit that agent for ten seconds."""
        is_routine = refusal.cause in ("OfferEnded", "MaxRunningReached")
        LOG.log(logging.DEBUG if is_routine else logging.WARNING, "%s was refused: %s", name, refusal.message)

    def on_warning(self, message: str) -> None:
        """Called with the warnings of the server and the driver, each at most once a minute."""
        LOG.warning("%s", message)
