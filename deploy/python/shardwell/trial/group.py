"""Connects the ranks in a tree of TCP connections, which carry lines of JSON.

Ranks tell each other which files to read and what to name the files that they create. Each connection therefore
starts with a challenge in both directions, which only a holder of the shared secret can answer.
"""

import contextlib
import hmac
import json
import os
import re
import socket
import time
from collections.abc import Callable, Mapping
from typing import Any

from . import TrialError

FAN_OUT = 16  # a barrier of 4,000 ranks crosses three levels
TIMEOUT_SECONDS = 600  # allows for Pods that wait for a node and an image
GREETING_SECONDS = 5
TOKEN_BYTES = 32  # of a challenge, and of its answer by HMAC-SHA256


class Aborted(TrialError):
    """Another rank has ended the trial."""


def launch_settings(env: Mapping[str, str]) -> tuple[int, int, str]:
    """Return this rank, the number of ranks and the host of rank 0, from the variables of torchrun or srun."""
    try:
        if "RANK" in env:
            return int(env["RANK"]), int(env["WORLD_SIZE"]), env["MASTER_ADDR"]
        if "SLURM_STEP_NODELIST" in env:
            hosts = re.sub(r"\[(\d+)[^]]*]", r"\1", env["SLURM_STEP_NODELIST"])
            return int(env["SLURM_PROCID"]), int(env["SLURM_STEP_NUM_TASKS"]), hosts.split(",")[0]
    except (KeyError, ValueError) as err:
        raise TrialError(f"a variable of the launcher is missing or invalid ({err}); use torchrun or srun") from err
    return 0, 1, ""


def shared_secret(env: Mapping[str, str]) -> bytes:
    """Return the secret by which the ranks recognize each other. It never crosses the network."""
    secret = env.get("TRIAL_SECRET") or env.get("AWS_SECRET_ACCESS_KEY")
    if not secret:
        raise TrialError("the ranks share no secret; give all the same TRIAL_SECRET, such as `openssl rand -hex 16`")
    return os.fsencode(secret)


class Link:
    """A connection to another rank."""

    def __init__(self, connection: socket.socket) -> None:
        connection.settimeout(TIMEOUT_SECONDS)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.connection = connection
        self.lines = connection.makefile("rb")

    def authenticate(self, secret: bytes, accepted: bool) -> bool:
        """Return whether the other end knows the secret. The end that accepted the connection answers last."""
        deadline = time.monotonic() + (GREETING_SECONDS if accepted else TIMEOUT_SECONDS)
        challenge = os.urandom(TOKEN_BYTES)
        try:
            self.connection.sendall(challenge)
            their_challenge = self._token(deadline)
            answer = hmac.digest(secret, bytes([accepted]) + challenge + their_challenge, "sha256")
            expected = hmac.digest(secret, bytes([not accepted]) + their_challenge + challenge, "sha256")
            if not accepted:
                self.connection.sendall(answer)
            if not hmac.compare_digest(self._token(deadline), expected):
                return False
            if accepted:
                self.connection.sendall(answer)
        except OSError:
            return False
        self.connection.settimeout(TIMEOUT_SECONDS)
        return True

    def _token(self, deadline: float) -> bytes:
        token = b""
        while len(token) < TOKEN_BYTES:
            self.connection.settimeout(max(0, deadline - time.monotonic()))
            part = self.connection.recv(TOKEN_BYTES - len(token))
            if not part:
                raise ConnectionResetError
            token += part
        return token

    def send(self, value: object, error: str | None = None) -> None:
        with contextlib.suppress(ConnectionError):  # the next receive finds the reason
            self.connection.sendall(json.dumps([value, error]).encode() + b"\n")

    def receive(self) -> Any:
        try:
            value, error = json.loads(self.lines.readline())
        except (OSError, ValueError, TypeError) as err:
            raise Aborted("lost the connection to another rank; see its output") from err
        if error:
            raise Aborted(error)
        return value

    def close(self) -> None:
        self.lines.close()
        self.connection.close()


def listen(port: int) -> socket.socket:
    both = socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if both else socket.AF_INET
    try:
        server = socket.create_server(("", port), family=family, dualstack_ipv6=both, backlog=4096)
    except OSError as err:
        raise TrialError(f"cannot listen on port {port}: {err}; choose another with --port") from err
    server.settimeout(TIMEOUT_SECONDS)
    return server


def connect(host: str, port: int) -> Link:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return Link(socket.create_connection((host, port), GREETING_SECONDS))
        except OSError as err:
            if time.monotonic() > deadline:
                raise TrialError(f"cannot reach {host}, port {port}: {err}; open it between the nodes") from err
            time.sleep(0.1)


def parent_of(rank: int) -> int:
    return (rank - 1) // FAN_OUT


class Group:
    """The ranks of one trial. All must make the same calls in the same order."""

    def __init__(self, rank: int, size: int) -> None:
        self.rank = rank
        self.size = size
        self.parent: Link | None = None
        self.children: list[Link] = []

    def join(self, host: str, port: int, secret: bytes) -> None:
        """Return once all ranks are connected. Rank 0 listens on port, and tells the others their parents."""
        self.secret = secret
        with listen(0 if self.rank else port) as server:
            if self.rank == 0:
                self._introduce(server)
            else:
                self._find_parent(host, port, server.getsockname()[1])
                missing = {rank for rank in range(self.size) if parent_of(rank) == self.rank}
                while missing:
                    link, rank, _ = self._accept(server, missing)
                    missing.remove(rank)
                    self.children.append(link)
        self.barrier()

    def _connect(self, host: str, port: int) -> Link:
        link = connect(host, port)
        if not link.authenticate(self.secret, accepted=False):
            link.close()
            raise TrialError(f"{host}, port {port} is no rank of this trial; give all ranks the same TRIAL_SECRET")
        return link

    def _accept(self, server: socket.socket, missing: set[int]) -> tuple[Link, int, tuple[str, int]]:
        """Return the link, the number and the listening address of one of the missing ranks."""
        while True:
            try:
                connection, (host, *_) = server.accept()
            except TimeoutError as err:
                raise TrialError(f"rank {min(missing)} has not joined; check that it has started") from err
            link = Link(connection)
            if link.authenticate(self.secret, accepted=True):
                rank, size, port = link.receive()
                if rank in missing and size == self.size:
                    return link, rank, (host.replace("::ffff:", ""), port)
            link.close()

    def _introduce(self, server: socket.socket) -> None:
        addresses = {}
        missing = set(range(1, self.size))
        while missing:
            link, rank, address = self._accept(server, missing)
            addresses[rank] = address
            if parent_of(rank) == 0:
                self.children.append(link)
                missing.remove(rank)
                continue
            link.send(addresses.get(parent_of(rank)))
            link.close()
            if parent_of(rank) in addresses:
                missing.remove(rank)

    def _find_parent(self, host: str, port: int, own_port: int) -> None:
        greeting = [self.rank, self.size, own_port]
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while parent_of(self.rank) != 0:
            with contextlib.closing(self._connect(host, port)) as link:
                link.send(greeting)
                address = link.receive()
            if address:
                parent_host, port = address
                if not parent_host.startswith(("127.", "::1")):  # otherwise it shares the host of rank 0
                    host = parent_host
                break
            if time.monotonic() > deadline:
                raise TrialError(f"rank {parent_of(self.rank)} has not joined; check that it has started")
            time.sleep(0.5)
        self.parent = self._connect(host, port)
        self.parent.send(greeting)

    def agree[Result](self, value: object, decide: Callable[[list[Any]], Result]) -> Result:
        """Call decide on rank 0 with a list of all values but None, in any order. All ranks return its result.

        The result travels as JSON, so other ranks receive a tuple as a list.
        """
        values = [] if value is None else [value]
        for child in self.children:
            values += child.receive()
        if self.parent:
            self.parent.send(values)
            result: Result = self.parent.receive()
        else:
            result = decide(values)
        for child in self.children:
            child.send(result)
        return result

    def on_first[Result](self, function: Callable[[], Result]) -> Result:
        """Wait for all ranks, and call function on rank 0. All ranks return its result."""
        return self.agree(None, lambda _: function())

    def barrier(self) -> None:
        self.on_first(lambda: None)

    def close(self, error: str | None = None) -> None:
        """Leave the group. With an error, the other ranks raise Aborted."""
        for link in filter(None, [self.parent, *self.children]):
            if error:
                link.send(None, error)
            link.close()
