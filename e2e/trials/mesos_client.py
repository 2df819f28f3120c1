"""A client of the Mesos scheduler API, for the measurement scripts."""
import getpass
import json
import re
from collections.abc import Iterator, Mapping
from http.client import HTTPConnection, HTTPResponse

from local_cluster import Cluster, Json

TIMEOUT_S = 300


class MesosClient:
    """A subscribed framework."""

    def __init__(self, cluster: Cluster, name: str, **info: object) -> None:
        """`info` has further fields of its FrameworkInfo."""
        master = re.findall(r"mesos +([\d.]+:\d+)", cluster.up_output)[0]
        self.headers = {"Content-Type": "application/json"}
        self.identity: Json = {"framework_id": info["id"]} if "id" in info else {}
        self.calls = HTTPConnection(master, timeout=TIMEOUT_S)
        subscribe = {"framework_info": {"user": getpass.getuser(), "name": name, **info}}
        self.stream = self.post(HTTPConnection(master, timeout=TIMEOUT_S), "SUBSCRIBE", subscribe)
        self.headers["Mesos-Stream-Id"] = self.stream.headers["Mesos-Stream-Id"]

    def post(self, connection: HTTPConnection, kind: str, body: Json) -> HTTPResponse:
        call = json.dumps({"type": kind, kind.lower(): body, **self.identity})
        connection.request("POST", "/api/v1/scheduler", call, self.headers)
        return connection.getresponse()

    def call(self, kind: str, body: Json) -> None:
        try:
            self.post(self.calls, kind, body).read()
        except ConnectionError:
            # The server closes a connection that is idle.
            self.calls.close()
            self.post(self.calls, kind, body).read()

    def events(self) -> Iterator[Json]:
        """Yields each event. It acknowledges an update first."""
        while True:
            event = json.loads(self.stream.read(int(self.stream.readline())))
            if event["type"] == "SUBSCRIBED":
                self.identity["framework_id"] = event["subscribed"]["framework_id"]
            status = event.get("update", {}).get("status", {})
            if "uuid" in status:
                self.call("ACKNOWLEDGE", {field: status[field] for field in ("agent_id", "task_id", "uuid")})
            yield event

    def launch(self, offer: Json, names: list[str], command: str, size: Mapping[str, float], refuse_s: float) -> None:
        """Without names, it declines the offer."""
        resources = [{"name": name, "type": "SCALAR", "scalar": {"value": n}} for name, n in size.items()]
        task = {"agent_id": offer["agent_id"], "resources": resources, "command": {"value": command}}
        tasks = [{"name": name, "task_id": {"value": name}, **task} for name in names]
        operations = [{"type": "LAUNCH", "launch": {"task_infos": tasks}}] if tasks else []
        self.call("ACCEPT", {"offer_ids": [offer["id"]], "operations": operations, "filters": {"refuse_seconds": refuse_s}})


def scalars(offer: Json) -> dict[str, float]:
    return {one["name"]: one["scalar"]["value"] for one in offer["resources"] if "scalar" in one}
