"""When a driver runs its next round."""

# The time between a change and its round, in which more changes arrive.
BATCH_DELAY = 0.05
# The same for the end of a task, whose resources are idle until that round.
TASK_END_DELAY = 0.001
# The longest time between two rounds. A backoff ends without a change.
ROUND_INTERVAL = 0.5


class RoundTimer:
    """All times are seconds on one monotonic clock."""

    def __init__(self, now: float) -> None:
        self._due = now + ROUND_INTERVAL
        self._not_before = now
        self._last_task_end: float | None = None

    @property
    def due(self) -> float:
        return max(self._due, self._not_before)

    def on_change(self, now: float) -> None:
        self._due = min(self._due, now + BATCH_DELAY)

    def on_task_end(self, now: float) -> None:
        self._due = min(self._due, now + TASK_END_DELAY)
        self._last_task_end = now

    def on_round(self, started: float, took: float, now: float) -> None:
        """`took` is the time that the round needed to decide. The watches get as much to catch up."""
        self._due = now + ROUND_INTERVAL
        self._not_before = now + min(took, ROUND_INTERVAL)

        # The allocator learns of an end from its own watch, so an early round may have had old scores.
        if self._last_task_end is not None and started < self._last_task_end + BATCH_DELAY:
            self.on_change(now)
        self._last_task_end = None
