"""Units, and the search for their best offers with the allocator's scores."""
from collections.abc import Sequence
from dataclasses import dataclass, field

from ._gang import GangSearch
from ._objects import Json, Object, Resources, common, contains, total, without
from ._offer import AgentOffer, Launch, OfferList, Score, TaskNeeds, no_preference
from ._scores import RoundScores
from ._sources import ReservationAccess

# An offer takes no further unit once it has this many tasks, so that its accept fits in a transaction.
TASKS_MAX = 256


@dataclass(eq=False)
class TaskUnit:
    """Tasks that are launched all or not at all: one task, a TaskGroup, or a gang of Pods."""

    tasks: list[Object]
    is_launched: bool = False
    _created: list[Object] = field(default_factory=list)
    _deleted: list[Object] = field(default_factory=list)
    # Those of the round in which the unit is pending.
    _scores: RoundScores | None = None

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

    def choice(self) -> str | None:
        """Returns the agent for which the first task waits, if an earlier round has chosen one."""
        agent: str | None = self.tasks[0].status.get("choice", {}).get("agent")
        return agent

    def create(self, new: Object) -> None:
        """Creates an object if and only if the unit is launched. A Reservation or Volume is on the first task's agent.

        A Reservation is kept for that task while it waits to restart. Set `spec.task` to keep others out at all times.

        Such a launch needs an offer. If the best agent is not offered, `best_fit` asks for it, and fails in this round.
        """
        self._created.append(self._with_owner(new) if new.kind == "Reservation" else new)

    def delete(self, old: Object) -> None:
        """Deletes an object if and only if the unit is launched."""
        self._deleted.append(old)

    def best_fit(self, offers: Sequence[AgentOffer], score: Score = no_preference) -> bool:
        """Launches each task on the offer with the highest score, or returns False and changes nothing.

        The built-in score breaks ties, and None excludes an offer. `score` sees only offers that fit.
        """
        if self.is_launched:
            return False
        scores = offers.scores if isinstance(offers, OfferList) else offers[0]._scores if offers else self._scores
        if scores and self._creates_objects:
            scores.needs_offers = True

        offers = [offer for offer in offers if offer._declined_for is None and len(offer._launches) < TASKS_MAX]
        if len(self.tasks) == 1:
            plan = self._candidates(self.tasks[0], offers, score, only_best=True)
        else:
            plan = GangSearch(self, offers, score).plan()
        if any(launch.fit.is_choice for launch in plan):
            if self._creates_objects:
                _request_offers(plan)
                # Later units must rank the agents as if it had been launched, or they would all wait for one agent.
                # A search in one offer is the scheduler's own choice, and it may try the next offer.
                if len(offers) > 1:
                    for launch in plan:
                        launch.offer._charge(launch._replace(fit=launch.fit._replace(is_choice=True)), 1)
                return False
            # The allocator places a gang only as a whole.
            plan = [launch._replace(fit=launch.fit._replace(is_choice=True)) for launch in plan]
        for launch in plan:
            launch.offer._push(launch)
        self.is_launched = bool(plan)
        return self.is_launched

    @property
    def _creates_objects(self) -> bool:
        """Whether its launch writes other objects, which only an accept can do."""
        return bool(self._created or self._deleted) or "uid" not in self.tasks[0].metadata

    def _with_owner(self, reservation: Object) -> Object:
        """The scheduler may run further tasks in the reservation, so it is lent while its task runs."""
        # A spec that lends may be a copy of an earlier launch's.
        if reservation.spec.get("task") and not reservation.spec.get("lend"):
            return reservation
        spec = {name: value for name, value in reservation.spec.items() if name not in ("task", "lend")}
        # The other members of a gang wait whenever the first one does, and could not start again without it.
        reserved = {name: amount for name, amount in reservation.resources.items() if name != "disk"}
        if len(self.tasks) == 1 or contains(self.tasks[0].resources, reserved):
            spec |= {"task": self.name, "lend": True}
        return Object(reservation.manifest | {"spec": spec})

    def _candidates(self, task: Object, offers: Sequence[AgentOffer], score: Score, only_best: bool = False) -> list[Launch]:
        """Returns the possible launches of a task. This loop is most of a round's work."""
        if not offers:
            return []
        scores = offers[0]._scores
        by_agent = scores.by_agent(task)
        needs = self._needs(task, scores)
        key = needs.key
        name = task.name
        creates = bool(self._created) and task is self.tasks[0]
        needs_offer = self._creates_objects
        found: list[Launch] = []
        for offer in offers:
            builtin: Json | None = {} if by_agent is None else by_agent.get(offer.agent)
            if builtin is None or name in offer._refused:
                continue
            if "refusal" in builtin and not (creates and _names_missing_object(builtin["refusal"])):
                continue
            fit = offer._fit(needs, key)
            if fit is None or (cost := fit.share if by_agent is None else scores.cost(builtin)) is None:
                continue
            if (own := score(task, offer)) is None:
                continue
            rank = (own, fit.preference, -cost, not (needs_offer and fit.is_choice))
            if not only_best:
                found.append(Launch(self, task, offer, fit, builtin, rank))
            elif not found or rank > found[0].rank:
                found = [Launch(self, task, offer, fit, builtin, rank)]
        return found

    def _needs(self, task: Object, scores: RoundScores) -> TaskNeeds:
        may_choose = scores.may_choose(task) and (scores.has_offers_on or not self._creates_objects)
        return TaskNeeds(
            resources=self._needed(task),
            access=ReservationAccess.of(task, scores.namespace),
            reserves=task is self.tasks[0] and any(new.kind == "Reservation" for new in self._created),
            # A choice that waits keeps its place, and may be bound before an accept arrives.
            may_accept=self._creates_objects or not (may_choose and self.choice()),
            may_choose=may_choose,
        )

    def _needed(self, task: Object) -> Resources:
        """Returns what a launch takes from its offer. The task and the volumes lie within the reservations."""
        if not self._created or task is not self.tasks[0]:
            return task.resources
        used = total(task.resources, *(new.resources for new in self._created if new.kind == "Volume"))
        reserved = total(*(new.resources for new in self._created if new.kind == "Reservation"))
        return without(total(used, reserved), common(used, reserved))


def _names_missing_object(refusal: Json) -> bool:
    """Whether the launch itself may remove the cause, by creating a Volume or a Reservation."""
    return bool(refusal["cause"] == "VolumeUnavailable" or refusal.get("field") == "spec.reservationAffinity")


def _request_offers(plan: Sequence[Launch]) -> None:
    """Asks for offers of the plan's agents. An offer has all that is free there, so one unit asks for all that want it."""
    missing = next(launch.offer for launch in plan if launch.fit.is_choice)
    requests = missing._scores.offer_requests
    if all(request["agent"] != missing.agent for request in requests.values()):
        for launch in plan:
            requests[launch.task.name] = {"agent": launch.offer.agent, "pool": launch.offer._pool, "asOffer": True}
