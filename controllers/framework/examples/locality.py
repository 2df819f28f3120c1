"""Runs each task on the agent in its label `data`, or anywhere once none could for 20 seconds."""
from stoa_framework import AgentOffer, Driver, Object, Round, Scheduler


def beside_data(task: Object, offer: AgentOffer) -> float | None:
    return 1 if task.labels.get("data") == offer.agent else None


class Locality(Scheduler):
    stalled_since: float | None = None

    def schedule(self, round: Round) -> None:
        if self.stalled_since is None or not round.pending:
            self.stalled_since = round.now
        for unit in round.pending:
            if unit.best_fit(round.offers, beside_data):
                self.stalled_since = round.now
            else:
                round.wait(unit, "waits for the agent that has its data")
        if round.now - self.stalled_since >= 20:
            for unit in round.pending:
                unit.best_fit(round.offers)


if __name__ == "__main__":
    Driver("mine").run(Locality())
