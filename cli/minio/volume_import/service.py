"""The import as the processes of a node see it."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

import trio

from cli.minio.volume_import.activity import are_given_up, require_stopped
from cli.minio.volume_import.background import BackgroundImport
from cli.minio.volume_import.gate import connect_store
from cli.minio.volume_import.originals import Originals
from cli.minio.volume_import.removal import api
from cli.minio.volume_import.run import ImportRun
from cli.minio.volume_import.start.held_requests import HeldRequests
from cli.minio.volume_import.start.opening import open_import
from cli.minio.volume_import.start.preparation import Preparation
from cli.serve.launch import Planner
from cluster.admin.service import AdminContext, AdminOperation, AdminService
from cluster.base.errors import UnavailableError
from cluster.base.supervision import keep_all_running
from cluster.engine.local.space.free_space import FreeSpace
from cluster.node.coordinator import Coordinator
from cluster.node.running import RETRY_SECONDS
from cluster.objects.import_state import ImportPhase
from cluster.state.config import Config
from ext.api import Extension
from ext.site import S3PortSite
from s3.delegation import DelegatedS3
from s3.protocol.messages import Handler

_STARTING = "the node is still starting: wait until it is ready"


class MinioVolumeImport:
    """Implements cli.serve.launch.VolumeImport. `planners` declare what identities and buckets refer to."""

    def __init__(
        self, volumes: Sequence[Path], root_user: str, planners: Sequence[Planner]
    ) -> None:
        self._root_user = root_user
        self._planners = planners
        self._originals = Originals(volumes, may_be_lost=are_given_up())
        self._background: BackgroundImport | None = None
        self.extension = Extension(
            process_task=self._connect_process,
            admin_operations=[
                AdminOperation(api.GetMinioImport, self._get_status),
                AdminOperation(api.SurveyMinioFiles, self._survey),
                AdminOperation(api.RemoveMinioFiles, self._remove),
            ],
        )

    def connect(self, core: Coordinator) -> None:
        """Lets the object store of this process import keys and read data from the volumes."""
        connect_store(core.store.context, self._originals)

    def hold(self, service: Handler, domains: Sequence[str], is_open: trio.Event) -> Handler:
        """Returns a handler that holds S3 requests back until `is_open` is set."""
        return HeldRequests(service, domains, is_open)

    async def run(
        self,
        service: AdminService,
        s3: DelegatedS3,
        config: Config,
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Does what must precede the first client, reports that as started, and continues in the background."""
        node = service.node
        originals = self._originals
        while node.waits is not None:  # noqa: ASYNC110 - the node itself retries at this interval
            await trio.sleep(RETRY_SECONDS)
        space_policy = FreeSpace(
            min_free_bytes=config.min_free_mib << 20, min_free_ratio=config.min_free_ratio
        )
        run = ImportRun(node, originals, service.emit, space_policy)
        preparation = Preparation(
            service=service,
            s3=s3,
            root_user=self._root_user,
            planners=self._planners,
            accepted_gaps=config.import_accepted_gaps,
        )
        await open_import(run, preparation, config.import_ignored_changes)
        run.measure()
        self.connect(node.core)
        background = BackgroundImport(run)
        self._background = background
        node.import_status = ""
        node.running_import = background
        task_status.started()
        async with trio.open_nursery() as nursery:
            tasks = {"import from MinIO": background.work, "watch of MinIO": background.watch}
            nursery.start_soon(keep_all_running, tasks, service.emit)
            # An idle MinIO takes a while to show itself, so this is checked while clients are already served.
            if run.state.phase is ImportPhase.SWEEPING:
                await originals.run(partial(require_stopped, originals.paths, run.state.activity))

    async def _connect_process(self, site: S3PortSite, _has_stopped: trio.Event) -> None:
        self.connect(site.core)

    async def _get_status(
        self, _context: AdminContext, _: api.GetMinioImport
    ) -> api.MinioImportStatus:
        return self._require_background().describe()

    async def _survey(self, _context: AdminContext, _: api.SurveyMinioFiles) -> None:
        self._require_background().request_survey()

    async def _remove(self, _context: AdminContext, request: api.RemoveMinioFiles) -> None:
        await self._require_background().begin_removal(request.survey)

    def _require_background(self) -> BackgroundImport:
        if self._background is None:
            raise UnavailableError(_STARTING)
        return self._background
