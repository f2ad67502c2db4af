"""Redis clients that take little processor time from the servers. None of them repeats a command."""
import itertools
import selectors
import socket
import time


class Refused(Exception):
    """An error reply."""


def encode(*words):
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


class Client:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), 60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")

    def __call__(self, *words):
        self.socket.sendall(encode(*words))
        return self.read()

    def close(self):
        self.input.close()
        self.socket.close()

    def read(self):
        line = self.input.readline()
        if not line:
            raise ConnectionError("the server closed the connection")
        kind, rest = line[:1], line[1:-2]
        if kind == b"-":
            raise Refused(rest.decode())
        if kind == b"+":
            return rest
        if kind == b":":
            return int(rest)
        if rest == b"-1":
            return None
        return self.input.read(int(rest) + 2)[:-2] if kind == b"$" else [self.read() for _ in range(int(rest))]

    def many(self, commands):
        commands, replies = iter(commands), []
        while batch := [encode(*words) for words in itertools.islice(commands, 500)]:
            self.socket.sendall(b"".join(batch))
            replies += [self.read() for _ in batch]
        return replies

    def raw(self, requests):
        """Returns the replies unparsed. No value in them may begin with a minus."""
        self.socket.sendall(requests + encode("PING"))
        replies = b"\n"
        while not replies.endswith(b"+PONG\r\n"):
            if not (part := self.input.read1(1 << 16)):
                raise ConnectionError("the server closed the connection")
            replies += part
            if b"\n-" in replies:
                raise Refused(replies.split(b"\n-")[1][:200].decode())
        return replies


def drive(clients, count, request):
    """Sends `request(0)` and so on, one at a time on each client. Returns the replies and their rate."""
    numbers, replies, start = iter(range(count)), [], time.monotonic()
    with selectors.DefaultSelector() as selector:
        for client, number in zip(clients, numbers):
            selector.register(client.socket, selectors.EVENT_READ, client)
            client.socket.sendall(request(number))
        while len(replies) < count:
            if not (ready := selector.select(60)):
                raise TimeoutError("no client was answered")
            for key, _ in ready:
                if (reply := key.data.read()) is not None:
                    replies.append(reply)
                    if (number := next(numbers, None)) is not None:
                        key.fileobj.sendall(request(number))
    return replies, count / (time.monotonic() - start)
