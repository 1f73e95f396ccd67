"""Logs events to standard error, one per line, as text or JSON. Events never contain secrets.

Events do contain untrusted text, such as the key in an anonymous request. Values are therefore escaped and quoted, so
that they cannot forge a line or a field.
"""

import sys
import threading
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from enum import Enum
from typing import Any

import msgspec

from cli.output.text import escaped
from cluster.admin.api.feed import LOG_LEVELS, LogLevel
from cluster.admin.service import AdminCall
from cluster.base.extras import hiding_libraries
from cluster.base.line_writer import LineWriter
from cluster.base.supervision import TaskFailed
from cluster.state.config import Config
from s3.answered import Answered
from s3.objects.deletions import KeyDeleted
from s3.protocol.router import HEALTH
from s3.service import Failure

# structlog would load these for features that the log does not use, at a cost of 5 MiB.
with hiding_libraries("rich", "greenlet"):
    from structlog.processors import JSONRenderer, LogfmtRenderer, TimeStamper

_STDERR = 2
_TIMESTAMP = TimeStamper(fmt="iso", key="time")
_LOGFMT = LogfmtRenderer(bool_as_flag=False)
_REQUEST_FIELDS = (
    "request_id",
    "remote",
    "method",
    "operation",
    "bucket",
    "key",
    "access_key",
    "status",
    "code",
    "seconds",
    "received_bytes",
    "sent_bytes",
    "reason",
)
_CLOSE_SECONDS = 2.0  # how long shutdown waits for a stalled reader
_MAX_FEED_TEXT = 8192  # characters of a field in the live feed
# All other events have the level "info". docs/reference/log-events.md describes them.
_ERRORS = frozenset(
    {
        "AuditRecordsLost",
        "AuditTargetFails",
        "BeyondRepair",
        "bug",
        "CertificateRefused",
        "DeclarationRefused",
        "IndexNotMoved",
        "DriveHeldOut",
        "DriveNotOpened",
        "DriveTakenOut",
        "LayoutInDoubt",
        "ReloadRefused",
        "ResponseBroken",
        "stop_hangs",
        "storage_process_ended",
        "AccessLogRecordsLost",
        "TierCopyLost",
        "RecodingFailed",
    }
)
_WARNINGS = frozenset(
    {
        "CopyRefused",
        "DeclarationOverridden",
        "DestinationUnavailable",
        "KeyNotReplicated",
        "NodeTakenOver",
        "StateFetched",
        "StateSent",
        "VolumeReplaced",
        "RootKeyPairIgnored",
        "CallMalformed",
        "CertificateExpires",
        "ClockInDoubt",
        "ConnectionsRefused",
        "ConnectionsReplaced",
        "DirectoryLeftOut",
        "ExpiryFailed",
        "few_connections",
        "GatewayHangs",
        "GatewayNotStarted",
        "GatewayReplaced",
        "IndexRenewed",
        "LayoutNotAdopted",
        "log_lines_lost",
        "LowMemory",
        "MasterKeyRecovered",
        "NodeWaits",
        "OtlpExportFails",
        "SecretExposed",
        "ShardDamaged",
        "IndexPageLost",
        "TwoNodeCluster",
        "AdminListenerUnencrypted",
        "NodeAdmitted",
        "GrpcListenerUnencrypted",
        "MinioBucketShadowed",
        "MinioVariablesIgnored",
        "VariableUnknown",
        "StateVariableTaken",
        "MinioSettingUnused",
        "MinioRootMissing",
        "MinioFilesNotServed",
        "RootKeyPairReplaced",
        "RootSecretWellKnown",
        "IndexRebuilt",
        "JournalNotWritten",
        "LostWriteFound",
        "RecoveredFromCopy",
        "NodeStaysRoot",
        "LdapGroupMissing",
        "LdapSignInFailed",
        "LdapSyncFailed",
        "LowRedundancy",
        "TierTaskFailed",
        "TransitionFailed",
        "DeadLettersAdded",
        "EventsDropped",
        "TargetFails",
        "SynchronousCommitForced",
        "ProviderUnreachable",
        "QueueOverflowed",
        "ReadEventsLost",
        "CopySuspected",
        "RotationStalled",
        "KeyServerFails",
        "EncryptionKeyDeleted",
        "DiskErrorCounted",
        "DriveFarSlower",
        "MinioImportStalled",
        "StateFileDamaged",
        "StateFileNotStored",
        "JoinFileDamaged",
        "MinioImportFinding",
        "RegistrationLate",
    }
)
# A client can cause any number of these.
_CAUSED_BY_CLIENTS = frozenset({"request", "SlowClientDisconnected"})
# With a reason, these are warnings.
_GOOD_WITHOUT_REASON = frozenset({"DriveSpaceChanged", "EvictionsChanged", "PeerChanged"})


class Log:
    """The log of one process, which never blocks or raises. `requests` is "none", "errors" or "all".

    `on_event` is called with the level, the name and the fields of each event, even one below the configured level,
    except for requests and admin operations. It may be called from any thread.
    """

    def __init__(
        self, *, as_json: bool, requests: str, fd: int = _STDERR, gateway: int | None = None
    ) -> None:
        """`gateway` is the gateway number to show in each line, or None in the storage process."""
        self._json = as_json
        self._requests = requests
        self._least: LogLevel = "info"
        self.on_event: Callable[[LogLevel, str, dict[str, Any]], None] = lambda *_: None
        self._common = {} if gateway is None else {"gateway": gateway}
        self._lines = LineWriter(fd, lambda count: self._text("log_lines_lost", {"lines": count}))

    def __call__(self, event: object) -> None:
        """Logs an event, unless the settings leave it out."""
        if isinstance(event, Answered):
            is_error = event.status >= 500 or event.reason is not None
            if self._requests == "none" or (self._requests == "errors" and not is_error):
                return
            self._write("request", {name: getattr(event, name) for name in _REQUEST_FIELDS})
        elif isinstance(event, AdminCall):
            facts = {
                "action": event.action,
                "caller": event.caller.label,
                "remote": event.caller.remote or None,
                "via": event.caller.via or None,
                "request": event.request,
                "status": event.status,
            }
            if event.is_change:
                self._write("AdminChange", facts)
            else:
                self._write("AdminRead", facts)
        elif isinstance(event, KeyDeleted):
            return  # ObjectsExpired and AdminChange sum these up
        elif isinstance(event, Failure):
            trace = "".join(traceback.format_exception(event.error))
            self.line("bug", request_id=event.request_id, trace=trace)
        elif isinstance(event, TaskFailed):
            trace = "".join(traceback.format_exception(event.error))
            self.line("bug", task=event.task, trace=trace)
        elif isinstance(event, msgspec.Struct):
            self.line(type(event).__name__, **msgspec.structs.asdict(event))
        else:
            self.line(str(event))

    def configure(self, config: Config) -> None:
        """Changes the settings for the lines that follow."""
        self._json = config.log_format == "json"
        self._requests = config.log_requests
        self._least = config.log_level

    def line(self, what: str, /, **facts: Any) -> None:
        """Writes one line. In the text format, a `trace` field follows on indented lines."""
        self._write(what, facts)
        fields = {name: _for_feed(value) for name, value in (facts | self._common).items()}
        self.on_event(_level_of(what, facts), what, fields)

    def uncaught(self, error: Any) -> None:
        """Logs an uncaught exception from a thread or a finalizer. Installed as Python's exception hooks."""
        # The module ssl reports a client's host name that is not ASCII in this way, and ends the handshake.
        if error.exc_type is UnicodeDecodeError and isinstance(
            getattr(error, "object", None), bytes
        ):
            return
        trace = traceback.format_exception(error.exc_type, error.exc_value, error.exc_traceback)
        self.line("bug", trace="".join(trace))

    def close(self) -> None:
        """Flushes the log, waiting only briefly for a stalled reader."""
        self._lines.close(_CLOSE_SECONDS)

    def _write(self, what: str, facts: dict[str, Any]) -> None:
        if LOG_LEVELS.index(_level_of(what, facts)) >= LOG_LEVELS.index(self._least):
            self._lines.put(self._text(what, facts), is_expendable=what in _CAUSED_BY_CLIENTS)

    def _text(self, what: str, facts: dict[str, Any]) -> str:
        facts = facts | self._common | {"level": _level_of(what, facts)}
        entry = _TIMESTAMP(None, "", {"time": None, "event": what, **facts})
        if self._json:
            return f"{_JSON(None, '', entry)!s}\n"
        time = entry.pop("time")
        event = entry.pop("event")
        trace = entry.pop("trace", "")
        if entry["level"] == "info":
            del entry["level"]
        shown = {name: _printable(value) for name, value in entry.items() if value is not None}
        lines = [f"{time} {escaped(event)} {_LOGFMT(None, '', shown)}".rstrip()]
        lines += [f"    | {escaped(line)}" for line in trace.splitlines()]
        return "\n".join(lines) + "\n"


@contextmanager
def open_log(*, as_json: bool, requests: str, gateway: int | None = None) -> Iterator[Log]:
    """Opens the log of this process for the duration of the block."""
    log = Log(as_json=as_json, requests=requests, gateway=gateway)
    # Python's default hooks print directly, and would block on a stalled reader.
    before = sys.unraisablehook, threading.excepthook
    sys.unraisablehook = threading.excepthook = log.uncaught
    try:
        yield log
    finally:
        sys.unraisablehook, threading.excepthook = before
        log.close()


def _level_of(what: str, facts: dict[str, Any]) -> LogLevel:
    if what == "request" and facts["status"] >= 500:
        # A health check that says no has worked. Its cause, which may be an import or maintenance, has its own event.
        is_verdict = facts["operation"] == HEALTH.operation and facts["status"] == 503
        return "info" if is_verdict else "error"
    if what in _ERRORS:
        return "error"
    if what in _WARNINGS or (what in _GOOD_WITHOUT_REASON and facts["reason"]):
        return "warning"
    return "debug" if what == "AdminRead" else "info"


def _for_feed(value: object) -> object:
    """Returns a value that JSON and MessagePack can both carry."""
    if value is None or (isinstance(value, int | float) and abs(value) < 1 << 63):
        return value
    return str(_plain(value))[-_MAX_FEED_TEXT:].encode(errors="backslashreplace").decode()


def _plain(value: object) -> Any:
    """Returns a field without Python's notation, also for the ids inside a collection or a struct."""
    if isinstance(value, bytes | bytearray | memoryview):
        return value.hex()
    if isinstance(value, msgspec.Struct):
        return _plain(msgspec.structs.asdict(value))
    if isinstance(value, Mapping):
        return ",".join(f"{_plain(name)}:{_plain(item)}" for name, item in value.items())
    if isinstance(value, list | tuple | set | frozenset):
        return ",".join(str(_plain(item)) for item in value)
    return value.value if isinstance(value, Enum) else str(value)


def _printable(value: object) -> str:
    return escaped(str(round(value, 6) if isinstance(value, float) else _plain(value)))


_JSON = JSONRenderer(default=_plain)
