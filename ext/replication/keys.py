"""Brings one key up to date in one destination.

The change feed only says which keys to look at. What has to be sent follows from the versions of the key, each of which
records the state of its replicas. A step can therefore be repeated at any time, on any node. It never deletes a version
in the destination.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

import attrs
import msgspec
from msgspec.structs import astuple, replace

from cluster.base.clock import MAX_SKEW_MS
from cluster.base.errors import CorruptError, NotFoundError
from cluster.objects.model import Bucket, Version
from cluster.objects.store import ObjectStore
from ext.replication.destinations import Destination
from ext.replication.reports import REPLICATED_VERSIONS
from ext.replication.source import SourceVersion
from ext.replication.transfer import Transfer
from s3.buckets.replication import Replication, ReplicationRule, replica_state, write_queue
from s3.encryption.segments import CUSTOMER
from s3.errors import S3Error
from s3.objects.causes import CauseName, caused_by
from s3.objects.imports import ChangeTimes
from s3.objects.metadata import ReplicaState, decode
from s3.remote import RemoteError
from s3.request import Context

_PAGE = 64  # versions


class KeyRequest(msgspec.Struct, frozen=True, kw_only=True):
    """What the feed has asked for.

    Attributes:
        created: The ids of new versions, with None for the null version.
        updated: The ids of the versions whose tags or lock have changed, each with the hybrid time of its first change.
        updated_here: Those among them that a client of this cluster has changed.
        is_whole: Whether to look at all versions.
        is_resync: Whether to ask the destination what it has, instead of trusting the recorded states.
        with_replicas: Whether to send versions that are replicas themselves.
        since_ms: Unless it is 0, it stands for writes that have overflowed their queue, from this hybrid time on.
        lead_ms: How far the hybrid clock is ahead of the wall clock, which dates the changes of tags and locks.
    """

    created: Collection[bytes | None] = ()
    updated: Mapping[bytes | None, int] = {}
    updated_here: Collection[bytes | None] = ()
    is_whole: bool = False
    is_resync: bool = False
    with_replicas: bool = False
    since_ms: int = 0
    lead_ms: int = 0

    def has_announced(self, version: Version, rule: ReplicationRule) -> bool:
        """Returns whether it names a version as new, or as changed under the rules that preceded `rule`.

        The latter may have been waiting because it had got matching tags. If writes have overflowed under earlier
        rules, every version counts that has been written or changed since.
        """
        if self.since_ms and _precedes(self.since_ms, rule):
            return version.version_ballot.hlc >= self.since_ms or self.may_have_updated(version)
        changed = self.updated.get(version.version_id)
        is_inherited = changed is not None and _precedes(changed, rule)
        return is_inherited or version.version_id in self.created

    def may_have_updated(self, version: Version) -> bool:
        """Returns whether a change of a version's tags or lock may be among the writes that have overflowed."""
        if not self.since_ms:
            return False
        changed_ms: int = max(astuple(decode(version.attributes).changed))
        return changed_ms + self.lead_ms >= self.since_ms - MAX_SKEW_MS


def _precedes(hybrid_ms: int, rule: ReplicationRule) -> bool:
    """Returns whether something has happened before a rule came into force."""
    return rule.since is None or hybrid_ms <= rule.since


@attrs.frozen
class ReplicationRoute:
    """A bucket with its configuration, and the name of one of its destination buckets."""

    context: Context
    store: ObjectStore
    bucket: Bucket
    replication: Replication
    destination: str

    @property
    def label(self) -> str:
        """The destination as operators name it."""
        return f"{self.replication.remote}/{self.destination}"

    @property
    def queue(self) -> str:
        """The name of its queue of writes."""
        return write_queue(self.bucket, self.replication, self.destination)

    @property
    def destination_id(self) -> bytes:
        """The id under which versions record their replicas in this destination."""
        return self.replication.destination_id(self.destination)

    def select(self, key: bytes, version: Version, request: KeyRequest) -> SourceVersion | None:
        """Returns a version with its rule if it belongs in the destination, and otherwise None."""
        meta = decode(version.attributes)
        known_as = self.destination_id
        rule = self.replication.rule_for(self.destination, key.decode(), version, meta)
        if rule is None:
            return None
        if version.is_replica:
            is_wanted = request.with_replicas
        else:
            is_recorded = replica_state(meta, known_as) is not None
            is_pending = self.replication.is_pending(rule, key.decode(), version, meta)
            is_wanted = is_recorded or is_pending or request.has_announced(version, rule)
        if not is_wanted:
            return None
        return SourceVersion(
            self.context, self.store, self.bucket, key, version, meta, rule, known_as
        )

    def select_changed_replica(
        self, key: bytes, version: Version, request: KeyRequest
    ) -> SourceVersion | None:
        """Returns a replica whose tags or lock a client has changed here, if a rule asks to send that change back."""
        if not version.is_replica:
            return None
        is_changed = version.version_id in request.updated_here or request.may_have_updated(version)
        if not is_changed:
            return None
        source = self.select(key, version, KeyRequest(with_replicas=True))
        return source if source is not None and source.rule.replica_changes else None

    def stored_id(self, version: Version) -> str | None:
        """Returns the recorded id of a version in the destination, or None if it is not known to be there."""
        state = replica_state(decode(version.attributes), self.destination_id)
        return state.version_id if state is not None and state.is_stored else None

    async def read_history(self, key: bytes, request: KeyRequest) -> list[Version]:
        """Returns the versions of a key that a request may concern, oldest first. Raises UnavailableError.

        Unless it asks for all, they end below the named ones, where a page has a version that was sent or none to send.
        """
        named = (*request.created, *request.updated)
        oldest = min((version_id or b"" for version_id in named), default=b"")
        history: list[Version] = []
        while True:
            behind = history[-1].order if history else None
            page = await self.store.versions_of(self.bucket, key, behind, _PAGE)
            history += page
            if len(page) < _PAGE:
                break
            if not request.is_whole and page[-1].order <= oldest:
                older = [version for version in page if version.order <= oldest]
                if any(self.stored_id(version) is not None for version in older):
                    break
                if not any(self.select(key, version, request) for version in page):
                    break
        return history[::-1]


@attrs.define
class KeyStep:
    """One attempt to bring a key up to date."""

    _route: ReplicationRoute
    _destination: Destination
    _key: bytes
    _request: KeyRequest
    _refusals: dict[bytes | None, str] = attrs.field(factory=dict, init=False)

    async def run(self) -> dict[bytes | None, str]:
        """Sends what the destination lacks, and returns the reason for each version id that should be tried again.

        A version that is refused, is corrupt or cannot be decrypted is marked as failed. Later ones are still sent.

        Raises:
            RemoteError: The destination has failed, or has refused a question about the key.
            ClusterError: This cluster cannot read or change the key now.
        """
        route = self._route
        request = self._request
        history = await route.read_history(self._key, request)
        selected = (route.select(self._key, version, request) for version in history)
        sources = [
            source for source in selected if source and source.meta.encryption.algorithm != CUSTOMER
        ]
        if sources:
            await self._send_all(history, sources)
        for version in history:
            if changed := route.select_changed_replica(self._key, version, request):
                await self._destination.update(changed)
        return self._refusals

    async def _send_all(self, history: Sequence[Version], sources: Sequence[SourceVersion]) -> None:
        if self._request.is_resync:
            await self._ask_destination(sources)
            stored = [source.version.order for source in sources if source.state.is_stored]
        else:
            ids = {version.order: self._route.stored_id(version) for version in history}
            stored = [order for order, replica_id in ids.items() if replica_id is not None]
            stored += await self._adopt(sources, max(stored, default=b""), set(ids.values()))
        newest = b"" if self._destination.inserts else max(stored, default=b"")
        for source in sources:
            try:
                if source.state.is_stored or source.version.order > newest:
                    await self._send(source)
                else:  # it would hide a newer version
                    await self._fail(source)
            except NotFoundError as error:
                if error.kind not in {"key", "version"}:
                    raise
            except (RemoteError, CorruptError, S3Error) as error:
                if isinstance(error, RemoteError) and error.is_transient:
                    raise
                self._refusals[source.version.version_id] = str(error)
                await self._fail(source)

    async def _ask_destination(self, sources: Sequence[SourceVersion]) -> None:
        """Replaces the recorded states with what the destination has. Its attributes count as outdated."""
        _, replicas = await self._destination.locate(sources)
        for source in sources:
            if replica := replicas.get(source.version.order):
                source.state = self._stored(source, replica.version_id)
            elif source.state.is_stored:
                await source.record(ReplicaState(source.destination_id))

    async def _adopt(
        self, sources: Sequence[SourceVersion], newest: bytes, known_ids: Collection[str | None]
    ) -> list[bytes]:
        """Notes the version that an interrupted attempt has sent, if there is one, and returns its order key."""
        unsent = [source for source in sources if source.version.order > newest]
        if not unsent:
            return []
        replica_ids = await self._destination.find_unrecorded(unsent, known_ids)
        for source in unsent:
            if source.version.order in replica_ids:
                source.state = self._stored(source, replica_ids[source.version.order])
        return list(replica_ids)

    def _stored(self, source: SourceVersion, version_id: str) -> ReplicaState:
        own_id = "" if self._destination.inserts else version_id
        return ReplicaState(source.destination_id, is_stored=True, version_id=own_id)

    async def _send(self, source: SourceVersion) -> None:
        changed = source.meta.changed
        if not source.state.is_stored:
            version_id = await self._destination.send(source, revives=self._request.is_resync)
            REPLICATED_VERSIONS.add(1, (self._route.replication.remote, "sent"))
            # An earlier attempt may have stored the replica, or begun its upload, with the original attributes.
            source.state = replace(self._stored(source, version_id), sent=ChangeTimes())
        if not source.state.is_current(source.meta) and not source.version.delete_marker:
            await self._destination.update(source)
        done = replace(source.state, sent=changed, has_failed=False)
        await source.record(done, caused_by(CauseName.REPLICATED))

    async def _fail(self, source: SourceVersion) -> None:
        if not source.state.has_failed:
            REPLICATED_VERSIONS.add(1, (self._route.replication.remote, "failed"))
        await Transfer(source, self._destination.target).abort()
        failed = replace(source.state, upload_id="", has_failed=True)
        with suppress(NotFoundError):
            await source.record(failed, caused_by(CauseName.REPLICATION_FAILED))
