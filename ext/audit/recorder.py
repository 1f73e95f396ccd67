"""Turns the events of one process into records, and passes them to the audit log and the live feed.

Without an audit log, and while nobody watches, a request costs one reading of the clock.
"""

from datetime import UTC, datetime
from typing import Any

from cluster.admin.api.feed import (
    AdminRecord,
    GetActivity,
    GetFeed,
    LogLevel,
    LogRecord,
    RequestRecord,
)
from cluster.admin.service import AdminCall
from cluster.base.events import EventBus
from cluster.base.runtime import Runtime
from cluster.base.supervision import Emit
from cluster.layout.names import name_of
from cluster.node.coordinator import Coordinator
from cluster.state.config import Config
from ext.audit.activity import ActivityCounter, CountActivity
from ext.audit.feed import FindRecords, RecentRecords
from ext.audit.log import AuditLog, CheckAuditLog
from s3.answered import Answered
from s3.protocol.router import HEALTH

_MAX_TEXT = 1024  # characters of a value that a client has chosen
_POLLS = frozenset({GetFeed.action(), GetActivity.action()})  # a reader need not see its own polls


class Recorder:
    """The audit log and the feed of one process. Call `close` at its end."""

    def __init__(self, log: Emit, events: EventBus, runtime: Runtime) -> None:
        """`log` gets the events of the audit log itself, and must be thread-safe."""
        self._runtime = runtime
        self._node_name = ""
        self._audit = AuditLog(log, self._now)
        self.recent = RecentRecords()
        self.activity = ActivityCounter()
        events.subscribe(Answered, self._on_request)
        events.subscribe(AdminCall, self._on_admin_call)

    def configure(self, config: Config) -> None:
        """Applies the settings of the audit log."""
        self._node_name = self._node_name or config.node_name
        self._audit.configure(config, self._node_name)

    def answer_queries(self, core: Coordinator) -> None:
        """Lets the storage process read the feed of this process."""
        self._node_name = name_of(core.layout, core.me)
        core.queries.register(FindRecords, self.recent.find)
        core.queries.register(CountActivity, self.activity.count)
        core.queries.register(CheckAuditLog, lambda _: self._audit.list_problems())

    def add_log_event(self, level: LogLevel, event: str, fields: dict[str, Any]) -> None:
        """Adds a line of the log to the feed. It may be called from any thread."""
        record = LogRecord(
            time=self._now(), node_name=self._node_name, level=level, event=event, fields=fields
        )
        self.recent.add("log", record, self._runtime.steady_ms())

    @property
    def is_settled(self) -> bool:
        """See AuditLog."""
        return self._audit.is_settled

    def close(self) -> None:
        """Flushes the audit log, waiting only briefly for a target that is slow."""
        self._audit.close()

    def _on_request(self, event: Answered) -> None:
        if event.operation == HEALTH.operation:
            return
        now_ms = self._runtime.steady_ms()
        is_counted = self.activity.is_wanted(now_ms)
        is_watched = self.recent.is_wanted("request", now_ms)
        if not (is_watched or is_counted or self._audit.is_on):
            return
        record = _describe_request(event, self._now(), self._node_name)
        self._audit.put(record)
        if self._audit.is_on:
            for key, version_id in event.deleted:
                self._audit.put_deletion(record, key, version_id)
        self.recent.add("request", record, now_ms)
        if is_counted:
            self.activity.add(record, now_ms)

    def _on_admin_call(self, event: AdminCall) -> None:
        if event.caller.via and not event.is_change:
            return  # the node that has forwarded it records it
        record = AdminRecord(
            time=self._now(),
            node_name=self._node_name,
            action=event.action,
            is_change=event.is_change,
            caller=event.caller.label,
            access_key=event.caller.access_key or None,
            remote=event.caller.remote or None,
            via=event.caller.via or None,
            request=event.request,
            status=event.status,
            seconds=round(event.seconds, 6),
        )
        self._audit.put(record)
        if event.is_change or event.status >= 400:
            self.recent.add("admin", record, self._runtime.steady_ms())
        elif event.action not in _POLLS:
            self.recent.add("admin-read", record, self._runtime.steady_ms())

    def _now(self) -> datetime:
        return datetime.fromtimestamp(self._runtime.wall_ms() / 1000, UTC)


def _describe_request(event: Answered, time: datetime, node_name: str) -> RequestRecord:
    return RequestRecord(
        time=time,
        node_name=node_name,
        request_id=event.request_id,
        remote=event.remote,
        account=event.account,
        user=event.user,
        access_key=event.access_key,
        method=event.method,
        operation=event.operation,
        bucket=_clean(event.bucket),
        key=_clean(event.key),
        version_id=event.version_id,
        copy_source=_clean(event.copy_source),
        status=event.status,
        code=event.code,
        reason=_clean(event.reason),
        is_complete=event.is_complete,
        seconds=round(event.seconds, 6),
        first_byte_seconds=round(event.first_byte_seconds, 6),
        received_bytes=event.received_bytes,
        sent_bytes=event.sent_bytes,
        scheme=event.scheme,
        host=_clean(event.host),
        user_agent=_clean(event.user_agent),
    )


def _clean(text: str | None) -> str | None:
    """Shortens a client's text, and escapes lone surrogates, which would make the record impossible to encode."""
    if text is None:
        return None
    if text.isascii():
        return text[:_MAX_TEXT]
    return text[:_MAX_TEXT].encode(errors="backslashreplace").decode()
