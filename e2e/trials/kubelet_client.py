"""The client of `kubelet.py`: one Pod in one cluster, with its status, logs and streams."""
import base64
import json
import ssl
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from urllib.parse import urlencode
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

import websocket
from kubernetes.config.kube_config import new_client_from_config
from local_cluster import Json

TIMEOUT_S = 120
V4, V5 = "v4.channel.k8s.io", "v5.channel.k8s.io"
STDIN, STDOUT, STDERR, STATUS, RESIZE, CLOSE = 0, 1, 2, 3, 4, 255


def until(condition: Callable[[], object], timeout_s: float = TIMEOUT_S) -> None:
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError
        time.sleep(0.5)


class Api:
    """An API server, and the name that the image has in its cluster."""

    def __init__(self, kubeconfig: str, image: str) -> None:
        config = new_client_from_config(kubeconfig).configuration
        self.image = image
        self.url: str = config.host
        token = next(iter(config.api_key.values()), None)
        self.headers = {"Authorization": token} if token else {}
        self.tls = ssl.create_default_context(cafile=config.ssl_ca_cert)
        if not config.verify_ssl:
            self.tls.check_hostname = False
            self.tls.verify_mode = ssl.CERT_NONE
        if config.cert_file:
            self.tls.load_cert_chain(config.cert_file, config.key_file)
        self.opener = build_opener(ProxyHandler({}), HTTPSHandler(context=self.tls))

    def request(self, method: str, path: str, body: Json | None = None) -> str:
        data = json.dumps(body).encode() if body else None
        request = Request(self.url + path, data, {"Content-Type": "application/json", **self.headers}, method=method)
        with self.opener.open(request, timeout=TIMEOUT_S) as response:
            return str(response.read(), "latin-1")


class Stream:
    """An exec, attach or port-forward session."""

    def __init__(self, api: Api, path: str, protocol: str) -> None:
        self.is_base64 = "base64" in protocol
        self.socket = websocket.create_connection(
            api.url.replace("https", "wss", 1) + path,
            TIMEOUT_S,
            header=api.headers,
            subprotocols=[protocol] if protocol else None,
            sslopt={"context": api.tls},
            http_no_proxy=["*"],
        )

    def send(self, channel: int, data: bytes) -> None:
        if self.is_base64:
            self.socket.send(f"{channel}{base64.b64encode(data).decode()}")
        else:
            self.socket.send_binary(bytes([channel]) + data)

    def disconnect(self) -> None:
        """Closes the connection without the WebSocket's handshake."""
        if self.socket.sock:
            self.socket.sock.close()

    def read_all(self) -> defaultdict[int, bytes]:
        channels = defaultdict[int, bytes](bytes)
        while message := self.socket.recv():
            if isinstance(message, str):
                channels[int(message[0])] += base64.b64decode(message[1:])
            else:
                channels[message[0]] += message[1:]
        self.disconnect()
        return channels

    def result(self) -> list[object]:
        """Returns stdout, stderr, and the status without its wording."""
        channels = self.read_all()
        status: object = bool(channels[STATUS])
        if channels[STATUS].startswith(b"{"):
            parsed = json.loads(channels[STATUS])
            status = parsed["details"]["causes"] if parsed.get("reason") == "NonZeroExitCode" else parsed["status"]
        return [channels[STDOUT], channels[STDERR], status]


@dataclass
class Pod:
    """A Pod whose container under test is `main`."""

    api: Api
    path: str

    def status(self) -> Json:
        return dict(json.loads(self.api.request("GET", self.path))["status"])

    def main(self) -> Json:
        statuses: list[Json] = self.status().get("containerStatuses", [])
        return next((it for it in statuses if it["name"] == "main"), {"state": {}, "restartCount": 0})

    def wait_started(self) -> None:
        until(lambda: (main := self.main())["restartCount"] or main["state"].keys() & {"running", "terminated"})

    def wait_finished(self) -> None:
        until(lambda: self.status()["phase"] in ("Succeeded", "Failed"))

    def log(self, container: str = "main", **options: object) -> str:
        return self.api.request("GET", f"{self.path}/log?{urlencode({'container': container, **options})}")

    def stream(self, subresource: str, protocol: str, **options: object) -> Stream:
        self.wait_started()
        return Stream(self.api, f"{self.path}/{subresource}?{urlencode(options, doseq=True)}", protocol)

    def exec(self, script: str, protocol: str = V4, **flags: object) -> Stream:
        flags = {"stdout": 1, "stderr": int("tty" not in flags), **flags}
        return self.stream("exec", protocol, container="main", command=["sh", "-c", script], **flags)

    def file(self, path: str) -> bytes:
        """Returns the file once it has content, or nothing after 15 s."""
        return self.exec(f"for i in `seq 30`; do test -s {path} && break; sleep 0.5; done; cat {path}").read_all()[STDOUT]


@dataclass
class Case:
    """A Pod, and the observation that must be equal in both clusters."""

    name: str
    spec: Json
    observe: Callable[[Pod], object]


def shell(script: str, name: str = "main", **fields: object) -> Json:
    return {"name": name, "command": ["sh", "-c", script.replace("$", "$$")], **fields}


def pod(*containers: Json, **fields: object) -> Json:
    return {"containers": containers, "restartPolicy": "Never", "terminationGracePeriodSeconds": 1, **fields}
