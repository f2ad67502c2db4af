"""The ways in which `wide.py` repeats an operation. One Python thread makes the load, so it parses few replies."""

import select
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field

from clients import Client, Refused, encode

Command = Sequence[bytes | str | int]


@dataclass
class Target:
    """Where the callers connect, and where listeners and waiting consumers do."""

    port: int
    other_port: int
    stack: ExitStack
    # The subscribers at each port. Two targets on the same servers share them.
    listeners: dict[int, list[Client]]
    # The time that the load has slept on purpose, which does not count in a rate.
    slept: float = 0

    def connect(self, port: int) -> Client:
        return self.stack.enter_context(closing(Client(port)))

    def sleep(self, seconds: float) -> None:
        start = time.monotonic()
        time.sleep(seconds)
        self.slept += time.monotonic() - start


# Repeats an operation for some seconds, and returns how often it has.
Run = Callable[[float], int]


@dataclass
class Pipelines:
    """Each client sends its next pipeline when it has the replies to the last."""

    # Returns the commands of the pipeline with this number, which count as `operations`.
    make: Callable[[int], list[Command]]
    clients: int = 8
    operations: int = 1
    variants: int = 256
    pause: float = 0
    # The commands with which each listener subscribes.
    subscriptions: list[list[Command]] = field(default_factory=list)

    def __call__(self, target: Target) -> Run:
        callers = [target.connect(target.port) for _ in range(self.clients)]
        if target.other_port not in target.listeners:
            target.listeners[target.other_port] = [target.connect(target.other_port) for _ in self.subscriptions]
            for listener, commands in zip(target.listeners[target.other_port], self.subscriptions, strict=True):
                listener.many(commands)
        pipelines = [b"".join(encode(*words) for words in self.make(number)) for number in range(self.variants)]
        # All replies to one kind of pipeline have the same number of lines.
        lines = sum(map(count_lines, callers[0].many(self.make(0))))
        sockets = {it.socket.fileno(): it.socket for it in callers + target.listeners[target.other_port]}
        poll, space = target.stack.enter_context(select.epoll()), bytearray(1 << 18)
        for descriptor in sockets:
            poll.register(descriptor, select.EPOLLIN)

        def run(seconds: float) -> int:
            end, sent, missing = time.monotonic() + seconds, 0, {}

            def send(descriptor: int) -> None:
                nonlocal sent
                if self.pause:
                    target.sleep(self.pause)
                sockets[descriptor].sendall(pipelines[sent % self.variants])
                missing[descriptor] = lines
                sent += 1

            for caller in callers:
                send(caller.socket.fileno())
            while missing:
                if not (ready := poll.poll(30)):
                    raise TimeoutError("no reply within 30 s")
                for descriptor, _ in ready:
                    if not (size := sockets[descriptor].recv_into(space)):
                        raise ConnectionError("the server closed a connection")
                    # In a large value, `find` is much faster than `count`.
                    if descriptor not in missing or space.find(b"\n", 0, size) < 0:
                        continue
                    if missing[descriptor] == lines and space.startswith(b"-"):
                        raise Refused(space[:size].decode())
                    missing[descriptor] -= space.count(b"\n", 0, size)
                    if missing[descriptor] > 0:
                        continue
                    del missing[descriptor]
                    if time.monotonic() < end:
                        send(descriptor)
            return sent * self.operations

        return run


def count_lines(reply: object) -> int:
    """Returns the number of lines in which a parsed reply has arrived."""
    if isinstance(reply, list):
        return 1 + sum(map(count_lines, reply))
    return 2 if isinstance(reply, bytes) and reply not in (b"OK", b"QUEUED") else 1


@dataclass
class Steps:
    """Repeats a function of the target, a caller and a client at the other port."""

    step: Callable[[Target, Client, Client], None]

    def __call__(self, target: Target) -> Run:
        clients = target.connect(target.port), target.connect(target.other_port)

        def run(seconds: float) -> int:
            end, count = time.monotonic() + seconds, 0
            while not count or time.monotonic() < end:
                self.step(target, *clients)
                count += 1
            return count

        return run
