"""Keeps the gateway of a node running. It would otherwise end between two overloads, which would hide a leak."""

import contextlib
import threading

from cli.serve.demand import MANY_REQUESTS, QUIET_SECONDS
from tests.support.load.hostile import Target

_HOLD_SECONDS = 3  # longer than the interval of a gateway's reports
_CONNECT_SECONDS = 10


class GatewayKeeper(threading.Thread):
    """Regularly has so many unfinished requests at a node that it counts as busy."""

    def __init__(self, node):
        super().__init__(name="soak-gateway-keeper", daemon=True)
        self._target = Target(node.endpoint, access_key="", secret_key="")
        self._ending = threading.Event()

    def run(self):
        while not self._ending.wait(QUIET_SECONDS / 6):
            with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
                for _ in range(MANY_REQUESTS):
                    head = b"GET /-/live HTTP/1.1\r\n"
                    stack.enter_context(self._target.begin(head, _CONNECT_SECONDS))
                self._ending.wait(_HOLD_SECONDS)

    def end(self):
        self._ending.set()
        self.join()
