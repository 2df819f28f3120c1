"""What stays in the cluster once an array has delivered all its results: its logs and rows, for a while."""
from collections import deque
from collections.abc import Callable
from functools import partial
from threading import Lock
from typing import NamedTuple

from .._api import ApiError
from .._objects import Object
from .._round import LOG
from .client import ArrayClient, retry

# A tenant may have 1,000 Jobs, and its users share the quota of uploaded bytes.
ARRAYS_MAX = 50
BYTES_MAX = 512 << 20
# Enough for an election. A program that is ending should not wait out an outage for this.
CLEANUP_TIMEOUT = 10


class DeliveredArray(NamedTuple):
    client: ArrayClient
    jobs: list[Object]
    upload: str
    size: int


class Retention:
    """The delivered arrays that this process has not deleted."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._arrays: deque[DeliveredArray] = deque()

    def add(self, array: DeliveredArray, lifetime: int) -> None:
        for job in array.jobs:
            clean_up(partial(array.client.set_lifetime, job, lifetime), f"set the lifetime of job/{job.name}")
        for old in self.displace(array):
            for job in old.jobs:
                clean_up(partial(old.client.delete, job), f"delete job/{job.name}")
            # The servers would keep it for another hour.
            clean_up(partial(old.client.delete_upload, old.upload), f"delete upload/{old.upload}")

    def displace(self, new: DeliveredArray) -> list[DeliveredArray]:
        """Adds an array, and returns the earlier ones that are now beyond the bounds."""
        displaced = []
        with self._lock:
            arrays = self._arrays
            arrays.append(new)
            while len(arrays) > 1 and (len(arrays) > ARRAYS_MAX or sum(array.size for array in arrays) > BYTES_MAX):
                displaced.append(arrays.popleft())
        return displaced


def clean_up(request: Callable[[], None], action: str) -> None:
    try:
        retry(request, CLEANUP_TIMEOUT)
    except ApiError as error:
        if error.code != 404:
            LOG.warning("cannot %s: %s", action, error)


# A program that makes a new executor for each step must stay within the bounds too.
RETENTION = Retention()
