"""Reports the state of a node to systemd, for units of `Type=notify`. The protocol is that of sd_notify(3)."""

import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

import trio

from cluster.base.wakeups import seconds_to_beat

# A node that waits for other nodes or for the operator counts as started after this time. Otherwise it would hold up
# the boot of its machine, or systemd would kill it at TimeoutStartSec (90 s by default) while it waits.
_PATIENCE_SECONDS = 60.0
_POLL_SECONDS_STARTING = 0.1
_POLL_SECONDS = 5.0  # while the node is not ready


class ServiceManager:
    """The connection to systemd. If systemd did not start this process, all methods do nothing."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        address = environment.get("NOTIFY_SOCKET", "")
        self._address = "\0" + address[1:] if address.startswith("@") else address

    async def follow(self, readiness: Callable[[], Awaitable[tuple[bool, str]]]) -> None:
        """Sends READY=1 once the node is ready, and keeps the status line of `systemctl status` current.

        `readiness` returns whether the node is ready, and a one-line status. Runs until cancelled.
        """
        if not self._address:
            return
        deadline = trio.current_time() + _PATIENCE_SECONDS
        has_started = False
        shown = ""
        while True:
            is_ready, status = await readiness()
            if not has_started and (is_ready or trio.current_time() >= deadline):
                has_started = self._send("READY=1", f"STATUS={status}")
            elif status != shown:
                self._send(f"STATUS={status}")
            shown = status
            if not has_started:
                await trio.sleep(_POLL_SECONDS_STARTING)
            else:
                await trio.sleep(seconds_to_beat() if is_ready else _POLL_SECONDS)

    def report_waiting(self, status: str) -> None:
        """Sends READY=1 early, because the node needs input from the operator who is blocked in `systemctl start`."""
        self._send("READY=1", f"STATUS={status}")

    def report_stopping(self) -> None:
        """Reports that the node has begun to stop."""
        self._send("STOPPING=1", "STATUS=stopping")

    def _send(self, *assignments: str) -> bool:
        """Sends one message without blocking. Returns whether systemd has received it."""
        if self._address:
            kind = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
            with suppress(OSError), socket.socket(socket.AF_UNIX, kind) as channel:
                channel.sendto("\n".join(assignments).encode(), self._address)
                return True
        return False
