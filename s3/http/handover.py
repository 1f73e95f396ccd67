"""Hands clients from one worker process to another.

New clients are dealt out, so that all cores get as many. Then each request is served by the worker that has its
key's drives.

A client is handed on as the file descriptor of its connection, with the bytes that it has sent. The first worker then
forgets it. Where that is not possible, a worker serves the request itself, through the drives of the other.
"""

import array
import itertools
import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Protocol
from urllib.parse import unquote_to_bytes

import trio

_MOST_BYTES = 256 * 1024  # of a message; the buffer of a unix socket takes less
_INT_BYTES = array.array("i").itemsize


class FindWorker(Protocol):
    """Finds the worker that serves requests for a key best; None: this one, or it is not known."""

    def __call__(self, bucket: str, key: bytes, *, is_read: bool) -> int | None:
        """`is_read`: for a GET or HEAD."""
        ...


class Handover:
    """The channels between the workers of a node, as one of them uses them."""

    def __init__(
        self,
        inbox: socket.socket,
        outboxes: Mapping[int, socket.socket],
        find_worker: FindWorker,
        turns: Sequence[int | None],
        is_end: Callable[[], bool],
        takes_clients: Callable[[int], bool] = lambda _: True,
    ) -> None:
        """All sockets keep the boundaries of messages (SOCK_SEQPACKET).

        `turns`: the workers to which new clients are dealt out. None stands for this one.

        `takes_clients`: whether a worker serves at the moment, and need not be waited for.

        `is_end`: whether the whole node stops. Otherwise the clients that still wait are left to this worker's
        successor.
        """
        self._inbox, self._outboxes = inbox, outboxes
        self._find_worker, self._is_end = find_worker, is_end
        self._takes_clients = takes_clients
        self._turns = itertools.cycle(turns)
        self._buffer = bytearray(_MOST_BYTES)
        for sock in (inbox, *outboxes.values()):
            sock.setblocking(False)

    def deal_out(self, client: trio.socket.SocketType) -> bool:
        """Hands a new client on where it is another worker's turn. False: serve the client here.

        The system wakes all workers for a new client, but one of them is mostly the first to take a whole crowd.
        """
        worker = next(self._turns)
        return worker is not None and self._takes_clients(worker) and self._send(worker, client, [])

    def hand_on(self, client: trio.socket.SocketType, head: bytes, rest: bytearray) -> bool:
        """Hands a client on to the worker that has the key of its next request. False: serve the request here."""
        named = find_key(head)
        is_read = head.startswith((b"GET ", b"HEAD "))
        worker = None if named is None else self._find_worker(*named, is_read=is_read)
        return worker is not None and self._send(worker, client, [head, rest])

    def _send(
        self, worker: int, client: trio.socket.SocketType, received: list[bytes | bytearray]
    ) -> bool:
        fds = array.array("i", [client.fileno()])
        try:
            self._outboxes[worker].sendmsg(received, [(socket.SOL_SOCKET, socket.SCM_RIGHTS, fds)])
        except OSError:  # the worker is busy or stops, or the client has sent too much
            return False
        return True

    async def wait(self) -> None:
        """Waits until another worker hands a client on."""
        await trio.lowlevel.wait_readable(self._inbox)

    def take(self) -> tuple[socket.socket, bytes] | None:
        """Takes a client, and the bytes that it has sent. None: none waits."""
        size = socket.CMSG_SPACE(_INT_BYTES)
        while True:
            try:
                count, ancillary, _, _ = self._inbox.recvmsg_into(
                    [self._buffer], size, socket.MSG_CMSG_CLOEXEC
                )
            except BlockingIOError:
                return None
            if ancillary:
                (fd,) = array.array("i", ancillary[0][2])
                return socket.socket(fileno=fd), bytes(memoryview(self._buffer)[:count])
            if not count:
                return None  # no worker can send any more
            # Without a free file descriptor here the kernel has closed the connection.

    def take_last(self) -> Iterator[tuple[socket.socket, bytes]]:
        """Takes the clients that wait when the node stops. From now on the other workers keep theirs."""
        if self._is_end():
            self._inbox.shutdown(socket.SHUT_RD)
            while (client := self.take()) is not None:
                yield client


def find_key(head: bytes) -> tuple[str, bytes] | None:
    """Finds the bucket and the key in a request head, before anything is checked. None: the request names no key.

    A wrong guess, for example where the host name is the bucket, costs time and nothing else.
    """
    start = head.find(b" /") + 2
    path = head[start : head.find(b" ", start)].partition(b"?")[0]
    bucket, _, key = path.partition(b"/")
    if not key:
        return None
    return bucket.decode("latin-1"), unquote_to_bytes(key) if b"%" in key else key
