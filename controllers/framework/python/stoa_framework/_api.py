"""Requests to whichever server responds, with the connections and credentials of the official client."""
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy
from functools import partial
from pathlib import Path
from threading import Event
from time import monotonic
from typing import Any
from urllib.parse import urlencode

import urllib3
from kubernetes import client, config
from kubernetes.config.kube_config import KubeConfigMerger
from kubernetes.watch.watch import iter_resp_lines

from ._objects import Json
from ._round import LOG

# A renewal of the Lease must get past a frozen server in time.
TIMEOUT = 4
RETRY_DELAY = 0.3
RELOAD_INTERVAL = 5
# A watch on a frozen server looks like one without changes, until it fails to end after this time.
WATCH_TIMEOUT = 10
JSON = "application/json"
LOOPBACK = "localhost,127.0.0.0/8,::1"


class ApiError(Exception):
    """A request has failed. `code` is 0 if no server responded."""

    def __init__(self, code: int, status: Json) -> None:
        super().__init__(status.get("message") or f"HTTP {code}")
        self.code = code
        self.causes: list[Json] = (status.get("details") or {}).get("causes") or []

    @property
    def is_transient(self) -> bool:
        # A 500 that names an operation, as after a webhook's timeout, is a rejection.
        return self.code in (0, 401, 408, 429) or self.code > 500 or (self.code == 500 and not self.causes)


class Api:
    def __init__(self) -> None:
        self._config: Any = client.Configuration()
        alternates: list[str] = []
        # The client does not know the form `*.example.com`.
        no_proxy = f"{LOOPBACK},{os.environ.get('NO_PROXY') or os.environ.get('no_proxy', '')}".replace("*.", ".")
        paths = os.environ.get("KUBECONFIG") or "~/.kube/config"
        merged = KubeConfigMerger(paths).config
        if merged is None and "KUBERNETES_SERVICE_HOST" in os.environ:
            self._load = partial(config.load_incluster_config, self._config)
            self.namespace = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace").read_text()
        else:
            self._load = partial(config.load_kube_config, paths, client_configuration=self._config)
            context = config.list_kube_config_contexts(paths)[1]["context"]
            self.namespace = context.get("namespace", "default")
            cluster = merged["clusters"].get_with_name(context["cluster"])["cluster"].value
            # As in kubectl, the cluster's own proxy has no exceptions.
            if cluster.get("proxy-url"):
                no_proxy = ""
            for extension in cluster.get("extensions") or []:
                if extension["name"] == "stoa.dev/servers":
                    alternates = extension["extension"]["servers"]
        self._load()
        self._loaded_at = monotonic()
        self._servers = list(dict.fromkeys([self._config.host, *alternates]))
        self._current = 0
        self._config.connection_pool_maxsize = 32
        self._config.no_proxy = no_proxy
        self._clients = [self._client_for(server) for server in self._servers]

    def _client_for(self, server: str) -> Any:
        """A client decides once, by its host, whether it uses the proxy. So each server has its own."""
        own = copy(self._config)
        own.host = server
        return client.ApiClient(own)

    def request(self, method: str, path: str, body: Json | None = None, timeout: float = TIMEOUT) -> Json:
        """Makes one attempt. After a failure, the next one goes to another server."""
        response: Json = json.loads("".join(self._lines(method, path, body, timeout)))
        return response

    def watch(self, path: str, fields: str, stop: Event) -> Iterator[tuple[str, Any]]:
        """Yields ("LIST", objects) and then each event's type and object. It waits out any outage."""
        version = None
        while not stop.is_set():
            try:
                if version is None:
                    listed = self.request("GET", f"{path}?{urlencode({'fieldSelector': fields})}", timeout=30)
                    version = listed["metadata"]["resourceVersion"]
                    # The items of a built-in kind lack these fields.
                    implied = {"apiVersion": listed["apiVersion"], "kind": listed["kind"].removesuffix("List")}
                    yield "LIST", [implied | item for item in listed["items"]]
                query = urlencode({"fieldSelector": fields, "resourceVersion": version, "timeoutSeconds": WATCH_TIMEOUT})
                url = f"{path}?{query}&watch=true&allowWatchBookmarks=true"
                for event in map(json.loads, filter(None, self._lines("GET", url, None, WATCH_TIMEOUT + TIMEOUT))):
                    if event["type"] == "ERROR":
                        raise ApiError(410, event["object"])
                    version = event["object"]["metadata"]["resourceVersion"]
                    if event["type"] != "BOOKMARK":
                        yield event["type"], event["object"]
            except ApiError as error:
                # The version is too old, or too new for a cluster that was restored.
                if error.code in (410, 504):
                    version = None
                elif not error.is_transient:
                    raise
                stop.wait(RETRY_DELAY)

    def _lines(self, method: str, path: str, body: Json | None, timeout: float) -> Iterator[str]:
        encoded = None if body is None else json.dumps(body, default=str).encode()
        with self.open(method, path, encoded, timeout) as response:
            yield from iter_resp_lines(response) if "&watch=true" in path else [response.data.decode()]

    @contextmanager
    def open(self, method: str, path: str, body: bytes | None, timeout: float, media_type: str = JSON) -> Iterator[Any]:
        """Makes one attempt, and gives the response as a stream. A failure to read it is an `ApiError` too."""
        at = self._current
        headers = {"Content-Type": media_type, "Accept": JSON, "User-Agent": "stoa-framework"}
        headers.update((it["key"], it["value"].strip()) for it in self._config.auth_settings().values() if it["value"])
        try:
            # `ApiClient.call_api` has other arguments in each version of the client.
            response = self._clients[at].rest_client.pool_manager.request(
                method,
                self._servers[at] + path,
                body=body,
                headers=headers,
                timeout=urllib3.Timeout(connect=min(timeout, TIMEOUT), read=timeout),
                retries=False,
                preload_content=False,
            )
            if response.status < 300:
                with response:
                    yield response
                return
            text = response.data.decode(errors="replace")
            error = ApiError(response.status, json.loads(text) if text.startswith("{") else {"message": text})
        except (urllib3.exceptions.HTTPError, OSError) as cause:
            error = ApiError(0, {"message": f"{self._servers[at]} does not respond: {cause}"})
        if error.code == 401 and monotonic() - self._loaded_at > RELOAD_INTERVAL:
            self._loaded_at = monotonic()
            LOG.warning("the server refuses the credentials; reading the token again")
            self._load()
        if error.is_transient and self._current == at:
            self._current = (at + 1) % len(self._servers)
        raise error
