"""Three kvd nodes on free ports of this machine."""

import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from redis import Redis, RedisError

HOST = "127.0.0.1"
TIMEOUT_SECONDS = 60


@dataclass
class Node:
    name: str
    port: int
    process: subprocess.Popen[bytes]

    def is_running(self) -> bool:
        return self.process.poll() is None

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def call(self, *command: str) -> None:
        """Repeats a command until it succeeds, since the node may still be starting."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            try:
                with Redis(HOST, self.port) as client:
                    client.execute_command(*command)
                return
            except RedisError:
                if time.monotonic() > deadline or not self.is_running():
                    raise
                time.sleep(0.1)


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        # All stay bound until the last is chosen, so that they differ.
        servers = [socket.create_server((HOST, 0)) for _ in range(count)]
        return [stack.enter_context(server).getsockname()[1] for server in servers]


@contextmanager
def cluster(program: Path) -> Iterator[list[Node]]:
    """Runs the nodes, and removes them and their data afterwards."""
    ports = free_ports(6)
    nodes: list[Node] = []
    with TemporaryDirectory(prefix="kvd-agent-") as root, ExitStack() as stack:
        for number, (port, raft_port) in enumerate(zip(ports[:3], ports[3:])):
            name, raft_addr = f"node{number}", f"{HOST}:{raft_port}"
            flags = ["--name", name, "--addr", f"{HOST}:{port}"]
            process = subprocess.Popen(
                [program, *flags, "--raft-addr", raft_addr, Path(root, name)],
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
            )
            node = Node(name, port, process)
            stack.callback(node.kill)
            node.call("PING")
            if nodes:
                nodes[0].call("JOIN", name, raft_addr)
            nodes.append(node)
        yield nodes


def leader(nodes: list[Node]) -> Node:
    """Waits until one of the running nodes leads."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        for node in filter(Node.is_running, nodes):
            with Redis(HOST, node.port) as client:
                if client.info("raft").get("raft_role") == "leader":
                    return node
        time.sleep(0.1)
    raise TimeoutError("no leader was elected")
