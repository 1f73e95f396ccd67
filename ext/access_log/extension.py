"""Assembles the extension."""

from typing import Annotated

import msgspec
import trio

from cluster.admin.api.web import AccessLogInfo, ListAccessLogs
from cluster.admin.service import AdminContext, AdminOperation
from ext.access_log.configuration import LOGGING, LOGGING_OPERATIONS
from ext.access_log.logger import AccessLogger
from ext.api import Extension
from ext.site import S3PortSite
from s3.answered import Answered


class AccessLogSettings(msgspec.Struct, frozen=True):
    """The table `[ext.access_log]`. `interval_seconds` is the longest time for which records are collected."""

    interval_seconds: Annotated[float, msgspec.Meta(ge=0.1, le=3600)] = 60.0


def setup_access_log(settings: AccessLogSettings) -> Extension:
    """Returns the extension."""
    logger: AccessLogger | None = None

    def record(event: Answered) -> None:
        if logger is not None:
            logger.record(event)

    async def deliver(site: S3PortSite, has_stopped: trio.Event) -> None:
        nonlocal logger
        if logger is None:  # a restarted task keeps the records
            logger = AccessLogger(
                site.context, site.find_s3(), site.emit, site.rng, settings.interval_seconds
            )
        await logger.run(has_stopped)

    return Extension(
        s3_operations=LOGGING_OPERATIONS,
        admin_operations=[AdminOperation(ListAccessLogs, _list_access_logs)],
        consumers={Answered: record},
        process_task=deliver,
    )


async def _list_access_logs(context: AdminContext, _request: ListAccessLogs) -> list[AccessLogInfo]:
    return [
        AccessLogInfo(bucket=bucket.name, target_bucket=target.bucket, target_prefix=target.prefix)
        for bucket in await context.node.store.list_buckets()
        if (target := LOGGING.of(bucket)) is not None
    ]
