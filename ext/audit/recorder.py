"""Passes the events of one process as records to the audit log, the history and the live feed.

Without an audit log, and while nobody watches, a request that succeeds promptly and deletes nothing needs no record.
"""

from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import trio

from cluster.admin.api.feed import GetActivity, GetFeed, LogLevel, LogRecord
from cluster.admin.api.history import HistoryPart
from cluster.admin.service import AdminCall
from cluster.base.events import EventBus
from cluster.base.ids import DriveId
from cluster.base.runtime import Runtime
from cluster.base.supervision import Emit
from cluster.layout.names import name_of
from cluster.node.coordinator import Coordinator
from cluster.node.core import Core
from cluster.state.config import Config
from cluster.state.directory import HISTORY
from ext.audit.activity import ActivityCounter, CountActivity
from ext.audit.feed import REQUEST_RINGS, FindRecords, RecentRecords, Ring, TakeRecords
from ext.audit.history import CheckHistory, History, begin_history, end_history
from ext.audit.log import AuditLog, CheckAuditLog
from ext.audit.records import (
    describe_admin_call,
    describe_deletion,
    describe_deletions,
    describe_request,
)
from s3.answered import Answered
from s3.authorization.admin_actions import SELF_SERVICE_ACTIONS
from s3.objects.deletions import KeyDeleted
from s3.protocol.router import HEALTH

_SLOW_SECONDS = 0.5
_CLOSE_SECONDS = 2.0
_POLLS = frozenset({GetFeed.action(), GetActivity.action()})  # a reader need not see its own polls


class Recorder:
    """The audit log, the history and the feed of one process. Call `close` at its end."""

    def __init__(self, log: Emit, events: EventBus, runtime: Runtime) -> None:
        """`log` gets the events of the audit log itself, and must be thread-safe."""
        self._runtime = runtime
        self._node_name = ""
        self._core: Coordinator | None = None
        self._audit = AuditLog(log, self._now)
        self._history = History(log, self._now)
        self._begun_history: Path | None = None
        self.recent = RecentRecords()
        self.activity = ActivityCounter()
        events.subscribe(Answered, self._on_request)
        events.subscribe(KeyDeleted, self._on_deletion)
        events.subscribe(AdminCall, self._on_admin_call)

    def configure(self, config: Config) -> None:
        """Applies the settings of the audit log."""
        self._node_name = self._node_name or config.node_name
        self._audit.configure(config, self._node_name)

    def connect(self, core: Coordinator, state: Path) -> None:
        """Keeps the history in a state directory from now on, and lets the storage process read the feed."""
        self._core = core
        self._node_name = name_of(core.layout, core.me)
        self._history.open(state / HISTORY, self._node_name)
        core.queries.register(FindRecords, self.recent.find)
        core.queries.register(TakeRecords, self.recent.take)
        core.queries.register(CountActivity, self.activity.count)
        core.queries.register(CheckAuditLog, lambda _: self._list_problems())
        core.queries.register(CheckHistory, lambda _: self._history.check())

    async def begin_history(self, state: Path) -> None:
        """Notes how far back the history reaches, and whether the last run has crashed. A node calls it once."""
        with suppress(OSError):
            last_alive = await trio.to_thread.run_sync(begin_history, state / HISTORY, self._now())
            if last_alive is not None:
                self._history.note_crash(last_alive)
            self._begun_history = state / HISTORY

    def note_crash(self) -> None:
        """Records that the history may lack what a process has done just before it died."""
        self._history.note_crash(self._now())

    async def take_from_gateways(self, core: Core) -> None:
        """Moves the failed and slow requests of the gateways to this process, so that they outlive the gateways."""
        for ring in REQUEST_RINGS:
            for entries in (await core.gateways.ask(TakeRecords(ring))).values():
                self.recent.merge(ring, entries)

    def add_log_event(self, level: LogLevel, event: str, fields: dict[str, Any]) -> None:
        """Adds a line of the log to the feed. It may be called from any thread."""
        record = LogRecord(
            time=self._now(), node_name=self._node_name, level=level, event=event, fields=fields
        )
        self.recent.add("log", record, self._runtime.steady_ms())

    @property
    def is_settled(self) -> bool:
        """Whether the end of this process would withhold nothing from the audit log or the history."""
        return self._audit.is_settled and self._history.check().is_settled

    def close(self) -> None:
        """Flushes the audit log and the history, for up to two seconds in all."""
        queues = [*self._history.stop(), *self._audit.stop()]
        for queue in queues:
            queue.join(_CLOSE_SECONDS / len(queues))
        if self._begun_history is not None and self._history.is_written:
            with suppress(OSError):
                end_history(self._begun_history)

    def _list_problems(self) -> list[str]:
        problems = self._audit.list_problems()
        if problem := self._history.check().problem:
            problems.append(f"the history does not accept records: {problem}")
        return problems

    def _on_request(self, event: Answered) -> None:
        if event.operation == HEALTH.operation:
            return
        now_ms = self._runtime.steady_ms()
        ring = _choose_ring(event)
        changes_bucket = _changes_bucket(event)
        is_counted = self.activity.is_wanted(now_ms)
        is_watched = self.recent.is_wanted("request", now_ms)
        if ring or changes_bucket or is_watched or is_counted or self._audit.is_on:
            record = describe_request(event, self._now(), self._node_name, self._name_node_of)
            self._audit.put(record)
            self.recent.add("request", record, now_ms)
            if ring:
                self.recent.add(ring, record, now_ms)
            if changes_bucket:
                self._history.put("buckets", record)
                if event.operation == "DeleteBucket":
                    self._history.put("deletions", record)
            if is_counted:
                self.activity.add(record, now_ms)
        if event.deleted:
            for deletion in describe_deletions(event, self._now(), self._node_name):
                self._audit.put(deletion)
                self._history.put("deletions", deletion)
        elif event.deletion_effects and event.key:
            (effect,) = event.deletion_effects
            deletion = describe_deletion(
                event, event.key, event.named_version_id, effect, self._now(), self._node_name
            )
            self._history.put("deletions", deletion)

    def _on_deletion(self, event: KeyDeleted) -> None:
        record = describe_deletion(
            event, event.key, event.version_id, "deleted", self._now(), self._node_name
        )
        self._audit.put(record)
        self._history.put("deletions", record)

    def _on_admin_call(self, event: AdminCall) -> None:
        if event.caller.via and not event.is_change:
            return  # the node that has forwarded it records it
        record = describe_admin_call(event, self._now(), self._node_name)
        now_ms = self._runtime.steady_ms()
        self._audit.put(record)
        if event.status >= 400:
            self.recent.add("admin-refusal", record, now_ms)
        elif event.is_change:
            self.recent.add("admin", record, now_ms)
        elif event.action not in _POLLS:
            self.recent.add("admin-read", record, now_ms)
        if part := _choose_part(event):
            self._history.put(part, record)

    def _name_node_of(self, drive: DriveId) -> str | None:
        if self._core is None:
            return None
        layout = self._core.layout
        owners = (ref.node for ref in layout.all_drives() if ref.drive == drive)
        return next((name_of(layout, node) for node in owners), None)

    def _now(self) -> datetime:
        return datetime.fromtimestamp(self._runtime.wall_ms() / 1000, UTC)


def _choose_ring(event: Answered) -> Ring | None:
    """Returns where a request is kept even while nobody watches. Strangers and 404s push out no other kind."""
    if event.denial is not None:
        if event.account is not None:
            return "denied"
        return "bad-signature" if event.claimed_key else "unsigned"
    if event.status >= 500:
        return "server-error"
    if event.seconds >= _SLOW_SECONDS:
        return "slow"
    return "client-error" if event.status >= 400 or not event.is_complete else None


def _changes_bucket(event: Answered) -> bool:
    """Returns whether a request has created or deleted a bucket, or changed one of its settings."""
    is_for_bucket = event.key is None and event.bucket is not None
    return is_for_bucket and event.method in {"PUT", "DELETE"} and event.status < 300


def _choose_part(event: AdminCall) -> HistoryPart | None:
    """Returns the part of the history for a change that has been made, or that may have been."""
    is_refused = 400 <= event.status < 500
    if not event.is_change or is_refused or event.caller.via or event.audience == "public":
        return None
    needs_no_permission = event.audience == "authenticated" or event.action in SELF_SERVICE_ACTIONS
    return "buckets" if needs_no_permission else "admin"
