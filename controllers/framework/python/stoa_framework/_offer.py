"""`AgentOffer`: what a round can launch on one agent, with real offers or by a choice."""
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

from ._objects import Json, Object, Resources, common, share, total
from ._scores import RoundScores
from ._sources import UNRESERVED, ReservationAccess, Sources, by_source, split, subtract, within

if TYPE_CHECKING:
    from ._placement import TaskUnit

Score = Callable[[Object, "AgentOffer"], float | None]


class Maintenance(NamedTuple):
    """A maintenance window, in Unix seconds. Without a start it has begun, and without an end it lasts."""

    start: float | None
    end: float | None


class TaskNeeds(NamedTuple):
    """What one task of a unit asks of an offer."""

    resources: Resources
    access: ReservationAccess
    # A launch that creates a Reservation takes unreserved resources.
    reserves: bool
    may_accept: bool
    may_choose: bool

    @property
    def key(self) -> str:
        """Equal for needs that any offer without reservations meets alike."""
        return str((self.resources, self.access.only, self.reserves, self.may_accept, self.may_choose))


class Fit(NamedTuple):
    """How an offer holds a task."""

    parts: Sources
    # Whether the real offers do not cover it.
    is_choice: bool
    # The dominant share of the free resources.
    share: float
    # The task's own reservation comes first, then any other, and revocable CPUs last.
    preference: int


class Launch(NamedTuple):
    unit: "TaskUnit"
    task: Object
    offer: "AgentOffer"
    fit: Fit
    score: Json
    # The scheduler's score, the source of the resources, the built-in score, and whether it needs no further offer.
    # The highest is the best.
    rank: tuple[float, ...]


class AgentOffer:
    """What the framework can use of one agent in one pool: its outstanding offers, and the free capacity.

    `agent` is the agent's name, and `free` is what the launches so far leave. `load` is the largest fraction of any of
    the agent's resources that tasks had requested when the round began, or None if the servers do not report it.
    A task takes the reserved resources first, of the reservations that it may use.
    """

    def __init__(
        self, offers: Sequence[Object], capacity: Sequence[Json], load: float | None, scores: RoundScores, refused: set[str]
    ) -> None:
        self.offers = offers
        self._specs: Sequence[Json] = capacity or [offer.spec for offer in offers]
        self.agent: str = self._specs[0]["agent"]
        self.load = load
        self._pool: str = self._specs[0]["pool"]
        self._is_revocable: bool = self._specs[0].get("revocable", False)
        self._offered = by_source(offer.spec for offer in offers)
        self._left = by_source(capacity)
        for source, amounts in self._offered.items():
            known = self._left.get(source, {})
            self._left[source] = known | {name: max(amount, known.get(name, amount)) for name, amount in amounts.items()}
        self.free = total(*self._left.values())
        specs = [*(offer.spec for offer in offers), *capacity]
        self._owners = {spec["reservation"]: spec.get("reservedFor") for spec in specs if "reservation" in spec}
        # The same capacity, as other pools of the framework see it.
        self._twins: list[AgentOffer] = []
        # By `TaskNeeds.key`. Most tasks of a round are alike, and most offers do not change.
        self._fits: dict[str, Fit | None] = {}
        self._scores = scores
        self._refused = refused
        self._launches: list[Launch] = []
        self._declined_for: float | None = None

    @cached_property
    def attributes(self) -> dict[str, str]:
        """The agent's attributes and labels."""
        return dict(self._specs[0].get("labels", {}) | self._specs[0].get("attributes", {}))

    @property
    def reserved(self) -> dict[str, Resources]:
        """The part of `free` that each reservation provides, by `namespace/name`."""
        return {source: amounts for source, amounts in self._left.items() if source != UNRESERVED}

    @property
    def unreserved(self) -> Resources:
        """The rest of `free`."""
        return self._left.get(UNRESERVED, {})

    @cached_property
    def ports(self) -> list[range]:
        """The host ports that were free when the round began."""
        texts = (str(spec.get("resources", {}).get("ports", "")).strip("[]") for spec in self._specs)
        bounds = (part.split("-") for text in texts for part in text.split(",") if part)
        return sorted((range(int(ends[0]), int(ends[-1]) + 1) for ends in bounds), key=lambda ports: ports.start)

    @cached_property
    def maintenance(self) -> Maintenance | None:
        """The agent's next maintenance window, or the time of the next reservation that is planned on it."""
        window = self._specs[0].get("maintenance")
        return None if window is None else Maintenance(_unix(window.get("from")), _unix(window.get("until")))

    @property
    def launched(self) -> list[Object]:
        """The tasks that this round has launched with the offer."""
        return [launch.task for launch in self._launches]

    def accept(self, unit: "TaskUnit") -> bool:
        """Launches all tasks of the unit on this agent, if they fit."""
        return unit.best_fit([self])

    def decline(self, seconds: float = 1) -> None:
        """Returns the offered resources at once. Otherwise they are declined after two seconds."""
        self._declined_for = seconds

    def _fit(self, needs: TaskNeeds, key: str) -> Fit | None:
        if self._owners or key not in self._fits:
            self._fits[key] = self._find_fit(needs)
        fit = self._fits[key]
        # Under a cap, the server would admit the accepts of a round in any order, and not in the queue's.
        if fit and needs.may_choose and not self._scores.has_headroom(self._pool, self._limited(fit.parts)):
            return None
        return fit

    def _find_fit(self, needs: TaskNeeds) -> Fit | None:
        usable = [] if needs.reserves else [key for key, owner in self._owners.items() if needs.access.allows(key, owner)]
        usable.sort(key=lambda reservation: self._owners[reservation] is None)
        # A task that requires a reservation takes unreserved resources only beside it, or to create it.
        required = None if needs.reserves else needs.access.only

        if needs.may_accept and self.offers:
            offered = {source: common(amounts, self._left[source]) for source, amounts in self._offered.items()}
            parts = split(needs.resources, offered, [*usable, UNRESERVED])
            if parts is not None and (required is None or required in parts):
                return self._describe(needs, parts, is_choice=False)
        if not needs.may_choose:
            return None

        for source in usable if required else [*usable, UNRESERVED]:
            if (parts := within(needs.resources, self._left, source)) is not None:
                return self._describe(needs, parts, is_choice=True)
        if usable and split(needs.resources, self._left, [*usable, UNRESERVED]) is not None:
            # Only an accept adds unreserved resources to what is left of a reservation.
            self._scores.needs_offers = True
        return None

    def _describe(self, needs: TaskNeeds, parts: Sources, is_choice: bool) -> Fit:
        reserved = (1 if self._owners[source] is None else 2 for source in parts if source != UNRESERVED)
        return Fit(parts, is_choice, share(needs.resources, self.free), max(reserved, default=0) - self._is_revocable)

    def _limited(self, parts: Sources) -> Resources:
        """Returns what counts against the pool's headroom. Reservations count already, and revocable CPUs do not."""
        unreserved = parts.get(UNRESERVED, {})
        return {name: amount for name, amount in unreserved.items() if name != "cpus"} if self._is_revocable else unreserved

    def _push(self, launch: Launch) -> None:
        self._launches.append(launch)
        self._charge(launch, 1)

    def _pop(self) -> None:
        self._charge(self._launches.pop(), -1)

    def _charge(self, launch: Launch, times: int) -> None:
        parts = launch.fit.parts
        if not launch.fit.is_choice:
            subtract(self._offered, parts, times)
        for offer in (self, *self._twins):
            subtract(offer._left, parts, times)
            offer.free = total(*offer._left.values())
            offer._fits.clear()
        self._scores.count(launch.score, times)
        self._scores.charge(self._pool, self._limited(parts), times)


class OfferList(list[AgentOffer]):
    """`Round.offers`. Even if it is empty, a search in it can tell the round that it needs real offers."""

    def __init__(self, offers: Iterable[AgentOffer], scores: RoundScores) -> None:
        super().__init__(offers)
        self.scores = scores


def no_preference(task: Object, offer: AgentOffer) -> float:
    return 0


def combine(
    offers: Iterable[Object], scores: RoundScores, refused: Mapping[str, set[str]], enlarges: bool
) -> list[AgentOffer]:
    """Returns an offer for each agent, pool and kind of CPUs. With `enlarges`, free capacity adds to real offers."""
    real: dict[tuple[bool, str, str], list[Object]] = {}
    for offer in offers:
        real.setdefault(_key(offer.spec), []).append(offer)
    free: dict[tuple[bool, str, str], list[Json]] = {}
    loads: dict[str, float] = {}
    for entry in scores.capacity or []:
        key = _key(entry["offer"])
        loads[entry["offer"]["agent"]] = entry["load"]
        # An entry without a pool has only the load of a real offer's agent.
        if entry["offer"]["pool"] and (enlarges or key not in real):
            free.setdefault(key, []).append(entry["offer"])

    combined = []
    by_agent: dict[tuple[bool, str], list[AgentOffer]] = {}
    for key in sorted(real.keys() | free.keys()):
        agent = key[1]
        one = AgentOffer(real.get(key, []), free.get(key, []), loads.get(agent), scores, refused.get(agent, set()))
        combined.append(one)
        # An offer that fills a limit must not keep the tasks from other agents.
        scores.add_headroom(one._pool, one._limited(one._offered))
        if key in free:
            twins = by_agent.setdefault(key[:2], [])
            for twin in twins:
                twin._twins.append(one)
            one._twins = list(twins)
            twins.append(one)
    return combined


def _key(spec: Json) -> tuple[bool, str, str]:
    return spec.get("revocable", False), spec["agent"], spec["pool"]


def _unix(time: str | None) -> float | None:
    # Python 3.10 does not parse `Z`.
    return None if time is None else datetime.fromisoformat(time.replace("Z", "+00:00")).timestamp()
