"""Lets one instance of a scheduler act at a time, whichever language the others are in.

Clocks are never compared: a standby takes over when it has seen no change for `DURATION`, and the holder has given
up before that.
"""
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timezone
from threading import Event, RLock
from time import monotonic, sleep
from typing import Literal

from ._api import RETRY_DELAY, Api, ApiError
from ._objects import Json, Object
from ._requests import owner_reference

# These three are client-go's defaults.
DURATION = 15
RENEW_DEADLINE = 10
RENEW_PERIOD = 2

# The annotation with the reason and the `renewTime` of a release.
RELEASED = "stoa.dev/released"
ReleaseReason = Literal["Finished", "Stopped", "Failed"]


class SchedulerLease:
    def __init__(self, api: Api, framework: Object, holder: str) -> None:
        self._api = api
        self._collection = f"/apis/coordination.k8s.io/v1/namespaces/{framework.metadata['namespace']}/leases"
        self._path = f"{self._collection}/scheduler-{framework.name}"
        self._metadata = {"name": f"scheduler-{framework.name}", "ownerReferences": [owner_reference(framework)]}
        self._holder = holder
        self._held_until = 0.0
        self._is_released = False
        # A release must not conflict with a renewal.
        self._writing = RLock()

    @property
    def is_held(self) -> bool:
        return not self._is_released and monotonic() < self._held_until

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
                    return self._write(lease, None)
            except ApiError as error:
                if not error.is_transient and error.code != 409:
                    raise
            sleep(RETRY_DELAY)

    def hold(self, stop: Event, is_alive: Callable[[], bool]) -> None:
        """Renews the Lease until it is lost, or the scheduler is no longer alive."""
        delay: float = RENEW_PERIOD
        while not stop.wait(delay) and self.is_held and is_alive():
            delay = RENEW_PERIOD if self._write_if_held(None) else RETRY_DELAY

    def release(self, reason: ReleaseReason, hand_over: Callable[[], None]) -> None:
        """Lets another instance take over at once. After a failure, that waits for the Lease's end.

        `hand_over` makes this instance's last writes, if it still holds the Lease. Only the first call has an effect.
        """
        with self._writing:
            if self._is_released:
                return
            was_held = self.is_held
            self._is_released = True
            if was_held:
                with suppress(ApiError):
                    hand_over()
            self._write_if_held(reason)

    def _write_if_held(self, release: ReleaseReason | None) -> bool:
        with self._writing, suppress(ApiError):
            lease = self._read()
            if _holder(lease) == self._holder and (release or not self._is_released):
                self._write(lease, release)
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

    def _write(self, lease: Json, release: ReleaseReason | None) -> None:
        sent_at = monotonic()
        now = datetime.now(timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        annotations = {key: value for key, value in Object(lease).annotations.items() if key != RELEASED}
        if release:
            annotations[RELEASED] = f"{release} {now}"
        spec = {"holderIdentity": None if release else self._holder, "leaseDurationSeconds": DURATION, "renewTime": now}
        body = lease | {"metadata": lease["metadata"] | {"annotations": annotations}, "spec": spec}
        if "uid" in lease["metadata"]:
            self._api.request("PUT", self._path, body)
        else:
            self._api.request("POST", self._collection, body)
        self._held_until = 0 if release else sent_at + RENEW_DEADLINE


def _holder(lease: Json) -> str:
    return lease.get("spec", {}).get("holderIdentity") or ""
