"""Lets one instance of a scheduler act at a time, whichever language the others are in.

Clocks are never compared: a standby takes over when it has seen no change for `DURATION`, and the holder has given
up before that.
"""
from contextlib import suppress
from datetime import datetime, timezone
from threading import Event, Lock
from time import monotonic, sleep

from ._api import RETRY_DELAY, Api, ApiError
from ._objects import Json, Object
from ._requests import owner_reference

# These three are client-go's defaults.
DURATION = 15
RENEW_DEADLINE = 10
RENEW_PERIOD = 2


class SchedulerLease:
    def __init__(self, api: Api, framework: Object, holder: str) -> None:
        self._api = api
        self._collection = f"/apis/coordination.k8s.io/v1/namespaces/{framework.metadata['namespace']}/leases"
        self._path = f"{self._collection}/scheduler-{framework.name}"
        self._metadata = {"name": f"scheduler-{framework.name}", "ownerReferences": [owner_reference(framework)]}
        self._holder = holder
        self._held_until = 0.0
        # A release must not conflict with a renewal.
        self._writing = Lock()

    @property
    def is_held(self) -> bool:
        return monotonic() < self._held_until

    def acquire(self) -> None:
        """Waits until this instance holds the Lease."""
        seen = None
        seen_at = 0.0
        while True:
            try:
                lease = self._read()
                if lease != seen:
                    seen, seen_at = lease, monotonic()
                if _holder(lease) in ("", self._holder) or monotonic() - seen_at >= DURATION:
                    return self._write(lease, self._holder)
            except ApiError as error:
                if not error.is_transient and error.code != 409:
                    raise
            sleep(RETRY_DELAY)

    def hold(self, stop: Event) -> None:
        """Renews the Lease until it is lost."""
        delay: float = RENEW_PERIOD
        while not stop.wait(delay) and self.is_held:
            delay = RENEW_PERIOD if self._write_if_held(self._holder) else RETRY_DELAY

    def release(self) -> None:
        """Lets another instance take over at once. After a failure, that waits for the Lease's end."""
        self._write_if_held(None)

    def _write_if_held(self, holder: str | None) -> bool:
        with self._writing, suppress(ApiError):
            lease = self._read()
            if _holder(lease) == self._holder:
                self._write(lease, holder)
                return True
            self._held_until = 0
        return False

    def _read(self) -> Json:
        try:
            return self._api.request("GET", self._path)
        except ApiError as error:
            if error.code != 404:
                raise
            return {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": self._metadata}

    def _write(self, lease: Json, holder: str | None) -> None:
        sent_at = monotonic()
        now = datetime.now(timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        body = lease | {"spec": {"holderIdentity": holder, "leaseDurationSeconds": DURATION, "renewTime": now}}
        if "uid" in lease["metadata"]:
            self._api.request("PUT", self._path, body)
        else:
            self._api.request("POST", self._collection, body)
        self._held_until = sent_at + RENEW_DEADLINE if holder else 0


def _holder(lease: Json) -> str:
    return lease.get("spec", {}).get("holderIdentity") or ""
