"""`CallFuture`: the future of one index of an array."""
from concurrent.futures import Future
from typing import Protocol, TypeVar

T = TypeVar("T")


class FutureOwner(Protocol):
    name: str

    def running_indexes(self) -> set[int]: ...

    def on_cancel(self, index: int) -> None: ...


class CallFuture(Future[T]):
    """A `concurrent.futures.Future`, whose `cancel` also stops a call that runs."""

    def __init__(self, array: FutureOwner, index: int) -> None:
        super().__init__()
        self._array = array
        self._index = index
        self.add_done_callback(CallFuture._on_done)

    @property
    def name(self) -> str:
        """The name of the call for `stoa logs`, `runs`, `why` and `cancel`."""
        return f"{self._array.name}_{self._index}"

    def running(self) -> bool:
        # The state of the base class stays "pending", because it would refuse to cancel otherwise.
        return not self.done() and self._index in self._array.running_indexes()

    @staticmethod
    def _on_done(future: Future[T]) -> None:
        if isinstance(future, CallFuture) and future.cancelled():
            # Only this wakes `wait` and `as_completed`.
            future.set_running_or_notify_cancel()
            future._array.on_cancel(future._index)
