"""Turns a framework's offers on and off, and decides which to decline."""
import math
from collections.abc import Sequence
from typing import NamedTuple

from ._objects import Json, Object
from ._offer import AgentOffer
from ._placement import TaskUnit
from ._round import Round

# How long unused offers are kept, so that those of several agents can start a gang. Offers also stay on for this long
# after the last round that needed them.
HOLD = 2

# A unit that the allocator has not scored for this long is beyond the bounds of its response.
UNSCORED_MAX = 2

# Among the names of pending units, it stands for a launch that needs real offers.
NEW_WORK = ""


class RoundDemand(NamedTuple):
    """What one round means for the demand."""

    pending: set[str]
    unscored: set[str]
    needs_offers: bool
    has_read_offers: bool
    # Whether the scheduler has seen every queued task, with the free capacity of all agents.
    has_seen_all: bool
    is_finished: bool

    @classmethod
    def of(cls, round: Round, pending: Sequence[TaskUnit]) -> "RoundDemand":
        return cls(
            pending={unit.name for unit in pending},
            unscored={unit.name for unit in pending if not round._scores.may_choose(unit.tasks[0])},
            needs_offers=round._wants_offers or round._scores.needs_offers,
            has_read_offers=round._combined is not None,
            has_seen_all=round._scores.capacity is not None
            and sum(len(unit.tasks) for unit in pending) == len(round._scores.listed),
            is_finished=round._is_finished,
        )


class OfferDemand:
    def __init__(self, framework: Object) -> None:
        # Until the first scores have arrived, only offers can launch.
        self.has_scores = False
        self._needed_at = -math.inf
        self._unscored_since: dict[str, float] = {}
        self._held_since: float | None = None
        self._wanted: set[str] = set()
        # Whether offers may be suppressed, or withheld after a decline.
        self._needs_revive = True
        self._is_choosing = False
        self._revived: int = framework.spec.get("demand", {}).get("revived", 0)

    def forget(self) -> None:
        """Makes the next round write the demand again."""
        self._needs_revive = True
        self._is_choosing = False
        self._wanted = set()

    def wants_offers(self, now: float) -> bool:
        return now - self._needed_at < HOLD

    def respond(self, offers: list[AgentOffer], round: RoundDemand, now: float) -> tuple[list[AgentOffer], Json | None]:
        """Returns the real offers to decline, and the patch of the Framework's demand."""
        unused = [offer for offer in offers if all(launch.fit.is_choice for launch in offer._launches)]
        since = self._held_since or now
        # Such an offer is the turn of a task that the scheduler has just decided about. Others wait for its resources.
        is_unwanted = self._is_choosing and round.has_seen_all and bool(round.pending) and not round.needs_offers
        is_due = round.is_finished or is_unwanted or now - since >= HOLD
        self._held_since = since if unused and not is_due else None
        # An offer with launches here is in the way of their choices.
        declined = [offer for offer in unused if is_due or offer._declined_for is not None or offer._launches]

        demand = self._update(round, has_only_declined=bool(declined) and len(unused) == len(offers), now=now)
        self._needs_revive |= bool(declined) or any(offer._declined_for for offer in offers)
        return declined, demand

    def _update(self, round: RoundDemand, has_only_declined: bool, now: float) -> Json | None:
        self._unscored_since = {unit: self._unscored_since.get(unit, now) for unit in round.unscored}
        has_unscored = now - min(self._unscored_since.values(), default=now) >= UNSCORED_MAX
        needs_offers = round.needs_offers or (has_unscored and self.has_scores)
        if needs_offers:
            self._needed_at = now
        wanted = round.pending | ({NEW_WORK} if needs_offers else set())
        revives = self._needs_revive and not wanted <= self._wanted
        is_idle = has_only_declined and not wanted
        self._wanted = wanted

        # A scheduler may make a task for each offer, without requesting any. Its offers end once it leaves them unused.
        awaits_offers = round.has_read_offers and not (wanted or is_idle or self._is_choosing)
        was_choosing = self._is_choosing
        self._is_choosing = self.has_scores and not self.wants_offers(now) and not awaits_offers
        if self._is_choosing:
            # An idle scheduler gets an offer only if somebody has turned them on again.
            is_due = not was_choosing or revives or is_idle
            return self._revive({"suppressed": True, "choosesAgents": True}) if is_due else None
        if was_choosing or revives:
            return self._revive({"suppressed": False, "choosesAgents": None})
        return {"suppressed": True} if is_idle else None

    def _revive(self, demand: Json) -> Json:
        self._needs_revive = False
        self._revived += 1
        return demand | {"revived": self._revived}
