"""Assembles the extension `grpc`, which the setting grpc.listen enables."""

import importlib
import os
from importlib.util import find_spec

import attrs
import trio

from cluster.base.capacity import memory_bytes
from cluster.base.errors import ConfigError
from cluster.base.extras import advise_extra
from ext.api import Extension
from ext.grpc.limits import fit_grpc_limits
from ext.grpc.status import grpc_status_operation
from ext.site import ListenerSite


@attrs.define
class _Listener:
    url: str = ""

    async def serve(
        self, site: ListenerSite, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        if not site.config().grpc_listen:
            raise ConfigError("the extension 'grpc' needs an address: set grpc.listen")
        memory = await trio.to_thread.run_sync(memory_bytes)
        limits = fit_grpc_limits(site.config().grpc_max_calls, memory)
        # The library would write lines of its own format into the log, one for each failed handshake.
        os.environ.setdefault("GRPC_VERBOSITY", "NONE")
        # The library does not survive a fork, so it is loaded only now, and without blocking the event loop.
        module = await trio.to_thread.run_sync(importlib.import_module, "ext.grpc.server")
        server = module.GrpcServer(site, limits)
        self.url = server.url
        async with server.serving():
            task_status.started()
            await site.is_stopping.wait()


def setup_grpc() -> Extension:
    """Returns the extension. Raises ConfigError if its libraries are not installed."""
    if not all(map(find_spec, ("grpc", "grpc_health", "grpc_reflection"))):
        raise ConfigError(f"grpc.listen needs gRPC's libraries: {advise_extra('grpc')}")
    listener = _Listener()
    return Extension(
        listener=listener.serve, admin_operations=[grpc_status_operation(lambda: listener.url)]
    )
