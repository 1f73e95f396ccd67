"""Answers on the S3 port until an import lets the node serve."""

from collections.abc import Sequence

import attrs
import trio

from cluster.node.running import IMPORTING
from ext.minio.server import MINIO_HEALTH_PREFIX
from s3.http.health import HEALTH_PREFIX
from s3.protocol.messages import Handler, RequestBody, RequestHead, Response
from s3.protocol.router import host_bucket

_HOLD_SECONDS = 20.0  # less than the timeouts of clients and proxies


@attrs.frozen
class HeldRequests:
    """A Handler that passes requests to `service` once `is_open` is set, and answers 503 if that takes too long."""

    _service: Handler
    _domains: Sequence[str]
    _is_open: trio.Event

    async def handle(self, head: RequestHead, body: RequestBody) -> Response:
        """Passes a health check on at once, and holds any other request for up to 20 seconds."""
        is_check = head.path.startswith((HEALTH_PREFIX, MINIO_HEALTH_PREFIX))
        if is_check and host_bucket(head, self._domains) is None:
            return await self._service.handle(head, body)
        with trio.move_on_after(_HOLD_SECONDS):
            await self._is_open.wait()
        if self._is_open.is_set():
            return await self._service.handle(head, body)
        response = self.refuse(head.remote, 503, "ServiceUnavailable", f"The node is {IMPORTING}.")
        response.headers.append((b"Retry-After", b"5"))
        return response

    def refuse(self, remote: str, status: int, code: str, message: str) -> Response:
        """See Handler."""
        return self._service.refuse(remote, status, code, message)
