"""Counts the events that an operator may want to be alerted of."""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from cluster.admin.api.callers import StartSession
from cluster.admin.api.ldap import AuthenticateLdapUser
from cluster.admin.api.providers import SignInWithProvider
from cluster.admin.service import AdminCall
from cluster.base.meters import CounterMeter
from cluster.base.supervision import TaskFailed
from cluster.engine.local.health import DriveTakenOut
from cluster.membership.monitor import PeerChanged
from ext.metrics.requests import result_of
from s3.buckets.expirer import ObjectsExpired
from s3.http.connection import ResponseBroken, SlowClientDisconnected
from s3.http.server import ConnectionsRefused
from s3.service import Failure

DRIVE_FAULTS = CounterMeter(
    "drive_faults_total",
    "How often a drive has left service because of an error, a hang or a missing directory.",
    "drive",
    "path",
)
PEER_OUTAGES = CounterMeter(
    "peer_outages_total", "How often another node has stopped answering this one.", "peer"
)
_ADMIN = CounterMeter(
    "admin_operations_total", "Admin operations that have ended.", "action", "status"
)
_SIGN_INS = CounterMeter(
    "sign_ins_total",
    "Attempts to sign in by password, key, provider or LDAP that succeeded, were refused or limited, or failed.",
    "method",
    "result",
)
_BUGS = CounterMeter(
    "internal_errors_total", "Unexpected exceptions. Each is logged as `bug`, with its traceback."
)
_BROKEN = CounterMeter(
    "s3_broken_responses_total",
    "Downloads that the server ended early, because the rest of the object could not be read.",
)
_SLOW_CLIENTS = CounterMeter(
    "s3_slow_clients_total", "Connections that were closed because their client stalled."
)
_REFUSED = CounterMeter(
    "s3_refused_connections_total", "Connections that were refused because too many were open."
)
_EXPIRED_VERSIONS = CounterMeter(
    "lifecycle_expired_versions_total", "Objects and versions that lifecycle rules have removed."
)
_EXPIRED_UPLOADS = CounterMeter(
    "lifecycle_aborted_uploads_total", "Abandoned multipart uploads that were removed."
)


def _count_admin_call(event: AdminCall) -> None:
    _ADMIN.add(1, (event.action, str(event.status)))
    if event.action == SignInWithProvider.action():
        _SIGN_INS.add(1, ("provider", result_of(event.status)))
    elif event.action == AuthenticateLdapUser.action():
        _SIGN_INS.add(1, ("ldap", result_of(event.status)))
    elif event.action == StartSession.action() and (method := _method_of(event)) != "ldap":
        _SIGN_INS.add(1, (method, result_of(event.status)))


def _method_of(sign_in: AdminCall) -> str:
    """Only an accepted call has all of its request, and only a refused one names the kind that was claimed."""
    if sign_in.status != 200:
        kind = sign_in.caller.name.partition("/")[0]
        return kind if kind in {"key", "ldap"} else "password"
    form = msgspec.json.decode(sign_in.request, type=StartSession)
    if form.is_ldap:
        return "ldap"
    return "key" if form.access_key else "password"


def _count_expiry(event: ObjectsExpired) -> None:
    _EXPIRED_VERSIONS.add(event.versions)
    _EXPIRED_UPLOADS.add(event.uploads)


EVENT_COUNTERS: Mapping[type, Callable[[Any], None]] = {
    AdminCall: _count_admin_call,
    ConnectionsRefused: lambda event: _REFUSED.add(event.count),
    DriveTakenOut: lambda event: DRIVE_FAULTS.add(1, (event.drive.hex()[:8], event.path)),
    Failure: lambda _: _BUGS.add(),
    ObjectsExpired: _count_expiry,
    PeerChanged: lambda event: PEER_OUTAGES.add(not event.is_up, (event.peer,)),
    ResponseBroken: lambda _: _BROKEN.add(),
    SlowClientDisconnected: lambda _: _SLOW_CLIENTS.add(),
    TaskFailed: lambda _: _BUGS.add(),
}
