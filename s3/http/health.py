"""The health check endpoints under /-/, a path that cannot name a bucket.

They require no signature, so each check is cheap or cached, and its response names no node, path or object.
"""

from typing import Protocol

from s3.errors import S3Error
from s3.protocol.messages import RequestHead, Response

HEALTH_PREFIX = b"/-/"


class Health(Protocol):
    """The health of the node. Each check returns whether it passed, and a one-line reason that may be made public."""

    async def ready(self) -> tuple[bool, str]:
        """Checks whether load balancers should send requests to this node."""
        ...

    async def can_write(self) -> tuple[bool, str]:
        """Checks whether every erasure set has its write quorum, as this node sees it."""
        ...

    async def can_read(self) -> tuple[bool, str]:
        """Checks whether every erasure set has enough drives for reads, as this node sees it."""
        ...

    async def can_stop(self) -> tuple[bool, str]:
        """Checks whether all objects would stay readable and writable without this node. It may take seconds."""
        ...

    async def is_declared(self) -> tuple[bool, str]:
        """Checks whether this node has applied its declarations, if it has any."""
        ...

    def describe_faults(self) -> str:
        """Returns why nodes or drives are out of service, or "" if none is. This is for the log, not for clients."""
        ...


async def answer_health(health: Health, head: RequestHead) -> Response:
    """Answers with 200, or with 503 if the check fails. Raises S3Error MethodNotAllowed.

    With `?maintenance=true` a check that has passed gives 412 if the node cannot stop, as MinIO's
    /minio/health/cluster does.
    """
    if head.method not in {"GET", "HEAD"}:
        raise S3Error("MethodNotAllowed", headers=((b"Allow", b"GET, HEAD"),))
    if head.path == b"/-/live":
        return _answer(200, "live")
    checks = {
        b"/-/ready": health.ready,
        b"/-/cluster": health.can_write,
        b"/-/cluster/read": health.can_read,
        b"/-/declared": health.is_declared,
    }
    if head.path not in checks:
        return _answer(404, "not found")
    query = dict(head.parameters)
    maintenance = query.get("maintenance", "false")
    if maintenance not in {"true", "false"}:
        return _answer(400, "maintenance must be true or false")
    has_passed, why = await checks[head.path]()
    if has_passed and maintenance == "true":
        can_stop, why = await health.can_stop()
        return _answer(200 if can_stop else 412, why)
    return _answer(200 if has_passed else 503, why)


def _answer(status: int, line: str) -> Response:
    headers = [(b"Retry-After", b"5")] if status == 503 else []
    return Response(status=status, headers=headers, body=f"{line}\n".encode())
