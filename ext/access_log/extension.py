"""Assembles the extension."""

from typing import Annotated

import msgspec
import trio

from cluster.admin.api.web import AccessLogInfo, ListAccessLogs
from cluster.admin.service import AdminContext, AdminOperation
from cluster.objects.model import Bucket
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
    is_used = False  # whether this process has seen a bucket with a log

    def note_bucket(bucket: Bucket) -> None:
        nonlocal is_used
        is_used = is_used or LOGGING.of(bucket) is not None

    def record(event: Answered) -> None:
        if is_used and logger is not None:
            logger.record(event)

    async def deliver(site: S3PortSite, has_stopped: trio.Event) -> None:
        nonlocal logger
        context = site.core.store.context
        if logger is None:  # a restarted task keeps the records
            logger = AccessLogger(
                site.context, site.find_s3(), site.emit, site.rng, settings.interval_seconds
            )
            context.buckets.observe(note_bucket)
        await logger.run(has_stopped, context.stop_notices)

    return Extension(
        s3_operations=LOGGING_OPERATIONS,
        admin_operations=[AdminOperation(ListAccessLogs, _list_access_logs)],
        consumers={Answered: record},
        process_task=deliver,
    )


async def _list_access_logs(context: AdminContext, _request: ListAccessLogs) -> list[AccessLogInfo]:
    return [
        AccessLogInfo(bucket=bucket.name, target_bucket=target.bucket, target_prefix=target.prefix)
        async for bucket in context.node.store.iterate_buckets()
        if (target := LOGGING.of(bucket)) is not None
    ]
