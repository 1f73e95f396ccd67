"""gRPC's standard services for health checks and for reflection, which need no token.

Sources: doc/health-checking.md and doc/server-reflection.md in gRPC's repository.
"""

from collections.abc import Awaitable, Callable

import trio
from grpc import StatusCode
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_reflection.v1alpha import reflection
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest

from ext.grpc.calls import CallStatus, GrpcCall
from ext.grpc.exchange import decode_message
from ext.grpc.schema import OBJECTS_SERVICE
from ext.site import ListenerSite
from s3.errors import S3Error

_MAX_REQUEST_BYTES = 4096  # a request has only names, and reflection repeats it in the response
_HEALTH = "grpc.health.v1.Health"
_POLL_SECONDS = 0.5


class StandardServices:
    """The methods of both services. They raise S3Error for a bad request, and BodyError if the client has left."""

    def __init__(self, site: ListenerSite, max_calls: int) -> None:
        self._site = site
        self._max_calls = max_calls
        self._calls: dict[GrpcCall, None] = {}  # oldest first
        self._watches = trio.CapacityLimiter(max_calls // 2)
        self._reflection = reflection.ReflectionServicer(
            [OBJECTS_SERVICE.full_name, _HEALTH, reflection.SERVICE_NAME]
        )
        self.methods: dict[str, Callable[[GrpcCall], Awaitable[CallStatus]]] = {
            f"/{_HEALTH}/Check": self._check_health,
            f"/{_HEALTH}/Watch": self._watch_health,
            # The two versions have the same messages.
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo": self._reflect,
            "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": self._reflect,
        }

    async def answer(self, path: str, call: GrpcCall) -> CallStatus:
        """Runs a method. If too many are open, the oldest is cancelled, so idle ones cannot block a health check."""
        if len(self._calls) >= self._max_calls:
            oldest = next(iter(self._calls))
            del self._calls[oldest]
            oldest.cancel()
        self._calls[call] = None
        try:
            return await self.methods[path](call)
        finally:
            self._calls.pop(call, None)

    @property
    def _seconds(self) -> float:
        return self._site.limits().head_seconds

    async def _receive(self, call: GrpcCall) -> bytes | None:
        data = await call.receive(self._seconds)
        if data is not None and len(data) > _MAX_REQUEST_BYTES:
            raise S3Error("InvalidRequest", f"The request exceeds {_MAX_REQUEST_BYTES} bytes.")
        return data

    async def _check_health(self, call: GrpcCall) -> CallStatus:
        request = decode_message(HealthCheckRequest, await self._receive(call))
        health = await self._health_of(request.service)
        if health.status == HealthCheckResponse.SERVICE_UNKNOWN:
            return CallStatus(StatusCode.NOT_FOUND, "There is no such service.")
        await call.send(health.SerializeToString(), self._seconds)
        return CallStatus()

    async def _watch_health(self, call: GrpcCall) -> CallStatus:
        request = decode_message(HealthCheckRequest, await self._receive(call))
        if not self._watches.available_tokens:
            return CallStatus(StatusCode.RESOURCE_EXHAUSTED, "Too many clients watch the health.")
        async with self._watches:
            sent = None
            is_last = False
            while not (call.has_ended or is_last):
                is_last = self._site.is_stopping.is_set()
                health = await self._health_of(request.service)
                if health != sent:
                    await call.send(health.SerializeToString(), self._seconds)
                    sent = health
                with trio.move_on_after(_POLL_SECONDS):
                    await self._site.is_stopping.wait()
        return CallStatus(StatusCode.UNAVAILABLE, "This node is stopping.")

    async def _health_of(self, service: str) -> HealthCheckResponse:
        if service not in {"", OBJECTS_SERVICE.full_name}:
            return HealthCheckResponse(status="SERVICE_UNKNOWN")
        if self._site.is_stopping.is_set():
            return HealthCheckResponse(status="NOT_SERVING")
        is_ready, _ = await self._site.port.health.ready()
        return HealthCheckResponse(status="SERVING" if is_ready else "NOT_SERVING")

    async def _reflect(self, call: GrpcCall) -> CallStatus:
        while (data := await self._receive(call)) is not None:
            request = decode_message(ServerReflectionRequest, data)
            for response in self._reflection.ServerReflectionInfo([request], None):
                await call.send(response.SerializeToString(), self._seconds)
        return CallStatus()
