"""Three servers and two agents as separate processes, on fixed ports in namespaces of their own."""
import subprocess
from contextlib import suppress
from pathlib import Path

from local_cluster import Cluster, Json, wait

SERVERS = {f"s{n}": f"127.0.0.{n}" for n in (1, 2, 3)}
AGENTS = {"a1": 5051, "a2": 5052}


class ProcessCluster(Cluster):
    """A cluster whose processes can each be stopped, or have another binary."""

    def __init__(self, stoa: str, directory: Path) -> None:
        super().__init__(stoa, directory)
        self.up_output = f"mesos {SERVERS['s1']}:5050"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def flags(self, name: str) -> list[str]:
        if name in AGENTS:
            servers = ",".join(f"https://{address}:7443" for address in SERVERS.values())
            return ["agent", f"--server={servers}", f"--listen=127.0.0.1:{AGENTS[name]}", self.token("agent")]
        address = SERVERS[name]
        flags = ["server", f"--listen={address}:7443", f"--peer-listen={address}:7444", f"--mesos-listen={address}:5050"]
        return flags if name == "s1" else [*flags, f"--join=https://{SERVERS['s1']}:7443", self.token("server")]

    def token(self, role: str) -> str:
        return f"--token={(self.directory / 's1/tokens' / role).read_text().strip()}"

    def stop(self, name: str) -> None:
        if process := self.processes.pop(name, None):
            process.terminate()
            process.wait()

    def restart(self, name: str, binary: str) -> None:
        self.stop(name)
        with (self.directory / f"{name}.log").open("a") as log:
            command = [binary, *self.flags(name), f"--name={name}", f"--data-dir={self.directory / name}"]
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log)
        version = subprocess.check_output([binary, "--version"], text=True).split()[1]
        wait(lambda: self.is_ready(name, version))

    def is_ready(self, name: str, version: str) -> bool:
        with suppress(subprocess.CalledProcessError):
            if name in AGENTS:
                return self.stoa("get", f"agent/{name}", "-o=jsonpath={.status.phase} {.status.version}") == f"Ready {version}"
            members = [line.split() for line in self.stoa("member", "list").splitlines()]
            return any(row[:1] == [name] and {"Leader", "Follower"} & set(row) for row in members)
        return False

    def create(self, version: str, kind: str, name: str, spec: Json, **labels: str) -> None:
        metadata = {"name": name, "labels": labels}
        self.stoa("create", "-f", "-", manifest={"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec})
