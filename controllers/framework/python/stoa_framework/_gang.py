"""`GangSearch`: finds an offer for every task of a gang, or for none."""
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from ._objects import Object, share
from ._offer import AgentOffer, Launch, Score, no_preference

if TYPE_CHECKING:
    from ._placement import TaskUnit

# The number of offers of which a task takes the tightest, when the ranked plan has failed.
PACKED_MAX = 256


class Ranking(NamedTuple):
    """The offers of one domain that fit a task before the others of its gang are placed, the best first."""

    # With the built-in score only. Equal tasks share them.
    launches: list[Launch]
    scores: list[float]


class Member(NamedTuple):
    task: Object
    by_domain: dict[str, Ranking]


class GangSearch:
    def __init__(self, unit: "TaskUnit", offers: Sequence[AgentOffer], score: Score) -> None:
        self._unit = unit
        self._score = score
        # Reservations and refusals tell equal tasks apart.
        self._particular = [offer for offer in offers if offer._owners or offer._refused]
        self._plain = [offer for offer in offers if not (offer._owners or offer._refused)]
        self._offers = offers
        self._shared: dict[object, dict[str, list[Launch]]] = {}

    def plan(self) -> list[Launch]:
        """Returns the launches of all tasks, or none. The offers are left as they were."""
        members = []
        for task in self._unit.tasks if self._offers else []:
            members.append(Member(task, self._rank(task)))
            if not members[-1].by_domain:
                return []
        # Tasks with the fewest offers go first, and then the largest, so that others do not take their place.
        whole = self._unit.resources
        members.sort(
            key=lambda member: (
                sum(len(ranking.scores) for ranking in member.by_domain.values()),
                -share(self._unit._needed(member.task), whole),
            )
        )

        # If the scores leave no offer for the last tasks, the tightest offers may.
        plans = (
            self._plan_in(domain, members, self._best) or self._plan_in(domain, members, self._tightest)
            for domain in sorted({domain for member in members for domain in member.by_domain})
        )
        return max(plans, key=lambda plan: [sum(column) for column in zip(*(launch.rank for launch in plan))], default=[])

    def _rank(self, task: Object) -> dict[str, Ranking]:
        scores = self._offers[0]._scores
        key = (id(scores.by_agent(task)), self._unit._needs(task, scores).key, task is self._unit.tasks[0])
        if key not in self._shared:
            self._shared[key] = _by_domain(self._unit._candidates(task, self._plain, no_preference), {})
        fitting = _by_domain(self._unit._candidates(task, self._particular, no_preference), self._shared[key])

        rankings = {}
        for domain, launches in fitting.items():
            if self._score is no_preference:
                rankings[domain] = Ranking(launches, [0] * len(launches))
                continue
            own = {at: it for at, launch in enumerate(launches) if (it := self._score(task, launch.offer)) is not None}
            # The sort is stable, so the built-in score still breaks ties.
            if order := sorted(own, key=own.__getitem__, reverse=True):
                rankings[domain] = Ranking([launches[at] for at in order], [own[at] for at in order])
        return rankings

    def _plan_in(
        self, domain: str, members: list[Member], pick: Callable[[Object, Ranking, list[Launch]], Launch | None]
    ) -> list[Launch]:
        launches: list[Launch] = []
        for task, by_domain in members:
            ranking = by_domain.get(domain) or by_domain.get("")
            launch = ranking and pick(task, ranking, launches)
            if not launch:
                break
            launch.offer._push(launch)
            launches.append(launch)
        for launch in reversed(launches):
            launch.offer._pop()
        return launches if len(launches) == len(members) else []

    def _best(self, task: Object, ranking: Ranking, earlier: list[Launch]) -> Launch | None:
        """The earlier launches make other offers only worse, so the search ends at the first that cannot be better."""
        used = {launch.offer for launch in earlier}
        # A score may prefer the offers that the gang already uses.
        among = [launch.offer for launch in ranking.launches if launch.offer in used]
        best = self._unit._candidates(task, among, self._score, only_best=True)
        may_improve = self._offers[0]._scores.has_attraction
        for start, among in _batches(ranking):
            bound = (ranking.scores[start], *ranking.launches[start].rank[1:])
            if best and best[0].rank >= bound and not may_improve:
                break
            found = self._unit._candidates(task, among, self._score, only_best=True)
            if found and (not best or found[0].rank > best[0].rank):
                best = found
        return best[0] if best else None

    def _tightest(self, task: Object, ranking: Ranking, earlier: list[Launch]) -> Launch | None:
        fitting: list[Launch] = []
        for _, among in _batches(ranking):
            fitting += self._unit._candidates(task, among, self._score)
            if len(fitting) >= PACKED_MAX:
                break
        return max(fitting, key=lambda launch: launch.fit.share, default=None)


def _batches(ranking: Ranking) -> Iterator[tuple[int, list[AgentOffer]]]:
    """Yields the offers in parts that double in length, each with the index of its first."""
    start = 0
    while start < len(ranking.launches):
        end = start * 2 + 1
        yield start, [launch.offer for launch in ranking.launches[start:end]]
        start = end


def _by_domain(launches: list[Launch], known: dict[str, list[Launch]]) -> dict[str, list[Launch]]:
    """Returns the known launches and these, each domain's in the order of the built-in score."""
    added: dict[str, list[Launch]] = {}
    for launch in launches:
        added.setdefault(launch.score.get("domain", ""), []).append(launch)
    merged = {domain: known.get(domain, []) + more for domain, more in added.items()}
    return known | {domain: sorted(both, key=lambda launch: launch.rank, reverse=True) for domain, both in merged.items()}
