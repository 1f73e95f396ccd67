"""Carries over the identities, the buckets and their settings, which is a migration without objects (ADR 43)."""

import io
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import attrs
import msgspec
import trio
import trio.lowlevel

from cli.declared.ldap import read_ldap
from cli.declared.model import Declaration, DeclaredLdap
from cli.declared.planning import plan_declaration
from cli.declared.steps import PlanStep
from cli.migrate.context import Migration
from cli.migrate.report import MigrationReport
from cli.migrate.run import MinioImport, migrate_store
from cli.minio.volume_import.activity import require_unused
from cli.minio.volume_import.events import REPORT_FILE, append_to_report, describe_findings
from cli.minio.volume_import.run import ImportRun
from cli.minio.volume_import.start.sample import sample_keys
from cli.minio.volume_import.start.socket_client import SocketS3
from cli.minio.volume_reader.base import Volume
from cli.minio.volume_reader.configuration import report_stored_restrictions
from cli.minio.volume_reader.fingerprint import fingerprint_volume
from cli.minio.volume_reader.identities import read_identities
from cli.minio.volume_reader.source import VolumeSource
from cli.output.text import plural
from cli.serve.launch import Planner
from cluster.admin.api.base import AdminError
from cluster.admin.service import AdminService
from cluster.base.errors import ConfigError, UnavailableError
from cluster.base.private_socket import remove_private_socket
from cluster.base.supervision import run_for_each
from cluster.node.running import Node
from cluster.objects.import_state import ImportPhase
from cluster.objects.model import NULL_VERSION, Bucket, VersionEntry, VersionPosition
from cluster.state.directory import HIDDEN_HOME, SOCKET
from ext.admin_api import admin_socket
from s3.delegation import DelegatedS3
from s3.http.server import HttpServer, ServerSettings

_SOCKET_DIRECTORY = "import"  # in the state directory
_PAGE_VERSIONS = 1000
_DELETIONS_AT_ONCE = 64


@attrs.frozen(kw_only=True)
class Preparation:
    """The first start on a volume. `planners` declare what identities and buckets refer to."""

    service: AdminService
    s3: DelegatedS3
    root_user: str
    planners: Sequence[Planner]
    accepted_gaps: int

    async def carry_out(self, run: ImportRun, activity: frozenset[int]) -> None:
        """Enters the phase SWEEPING. `activity` is from before anything was read. Raises ClusterError and OSError."""
        node = run.node
        originals = run.originals
        lines = io.StringIO()
        report = MigrationReport(lines)
        sampled = io.StringIO()
        sample = MigrationReport(sampled)
        room, _ = await run.measure_space()
        checked_ms = max(node.core.runtime.wall_ms(), max(activity, default=0) // 10**6)
        try:
            await originals.run(partial(sample_keys, originals, sample, room))
        except UnavailableError as error:
            raise ConfigError(str(error)) from error
        planners = list(self.planners)
        if run.state.phase is ImportPhase.PREPARING:  # MinIO may have changed since that attempt
            planners.append(_plan_without_identities)
            async for bucket in node.store.iterate_buckets():
                await _discard_bucket(node, bucket)
        await run.save(phase=ImportPhase.PREPARING)
        async with self._open_private_socket() as directory:
            await originals.run(
                partial(self._migrate, originals.volume, directory, planners, report)
            )
        fingerprint = await originals.run(
            partial(fingerprint_volume, originals.volume, MigrationReport(), has_keys=False)
        )
        await originals.run(partial(require_unused, originals.paths, activity))
        gaps = _count_gaps(report) + _count_gaps(sample)
        is_refused = gaps > self.accepted_gaps
        first = originals.paths[0]
        text = lines.getvalue()
        events = list(describe_findings(report))
        if is_refused:  # otherwise the sweep reports the gaps of the sample
            text += sampled.getvalue()
            events += describe_findings(sample)
        await originals.run(partial(append_to_report, first, text.encode(), begins=True))
        for event in events:
            run.emit(event)
        if is_refused:
            raise ConfigError(
                f"the import of MinIO's data has {plural(gaps, 'gap')} in the identities, the settings and the first "
                f"keys. The log gives the way out for each kind, and {first / REPORT_FILE} lists them. MinIO's files "
                "are unchanged, so it can be started again. To start without what is missing, set "
                f"STORECTL_IMPORT_ACCEPTED_GAPS={gaps}"
            )
        await run.save(
            phase=ImportPhase.SWEEPING,
            buckets={bucket.name: bucket.bucket_id for bucket in await node.store.list_buckets()},
            accepted_gaps=_count_gaps(report),
            fingerprint=fingerprint,
            activity=activity,
            checked_ms=checked_ms,
        )

    def _migrate(
        self, volume: Volume, directory: Path, planners: Sequence[Planner], report: MigrationReport
    ) -> None:
        """Blocks, and runs an event loop of its own, because the clients of admin operations block."""
        try:
            for plan in planners:
                for step in plan(directory):
                    step.run()
        except AdminError as error:
            raise ConfigError(
                f"the import needs what a MINIO_* variable declares: {error}"
            ) from error
        report_stored_restrictions(volume, report)
        source = VolumeSource(volume, access_key=self.root_user, has_keys=False)
        migration = Migration(
            source=source,
            target=SocketS3(directory),
            report=report,
            parallel=1,
            shares_targets=True,
        )
        minio = MinioImport(read_identities(volume, report), directory)
        interruption = trio.run(partial(migrate_store, migration, (), minio, shows_progress=False))
        if interruption is not None:
            raise ConfigError(f"the import has stopped: {interruption.message}")

    @asynccontextmanager
    async def _open_private_socket(self) -> AsyncIterator[Path]:
        """Serves an admin socket that the import does not restrict, and yields its directory."""
        service = self.service
        directory = service.node.state_disk.state.path / _SOCKET_DIRECTORY
        await trio.Path(directory).mkdir(mode=0o700, exist_ok=True)
        execute = attrs.evolve(service, is_for_import=True).execute
        handler = admin_socket.AdminHandler(service.operations, execute, self.s3)
        server = HttpServer(handler, ServerSettings(), emit=service.emit)
        async with trio.open_nursery() as nursery:
            await nursery.start(server.serve, [await admin_socket.listen(directory)])
            yield directory
            server.stop()
        await trio.to_thread.run_sync(remove_private_socket, directory / SOCKET)
        await trio.Path(directory).rmdir()


def _count_gaps(report: MigrationReport) -> int:
    return sum(group.count for group in report.groups.values() if group.is_loss)


def _plan_without_identities(state: Path) -> list[PlanStep]:
    ldap = DeclaredLdap(groups={}, users={}) if read_ldap(state) else msgspec.UNSET
    nothing = Declaration(policies={}, groups={}, users={}, ldap=ldap)
    return plan_declaration(state, nothing, state, prunes=True)


async def _discard_bucket(node: Node, bucket: Bucket) -> None:
    """Deletes a bucket of an earlier attempt, with the copies that version 1.2 has made in it."""

    async def delete(entry: VersionEntry) -> None:
        if entry.version is None or not entry.version.is_imported:
            raise ConfigError(
                f"clients have written to the bucket {bucket.name} although its import was not complete. To import "
                f"MinIO's data anew, without what they have written, rename {HIDDEN_HOME} to {HIDDEN_HOME}.old"
            )
        await node.store.delete(
            bucket, entry.key, version_id=entry.version.version_id or NULL_VERSION
        )

    start: VersionPosition | None = VersionPosition(b"")
    while start is not None:
        page = await node.store.list_versions(
            bucket, prefix=b"", delimiter=b"", start=start, limit=_PAGE_VERSIONS
        )
        await run_for_each(page.entries, delete, _DELETIONS_AT_ONCE)
        start = page.resume
    await node.store.delete_bucket(bucket)
