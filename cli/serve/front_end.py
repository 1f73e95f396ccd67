"""The S3 front end of one process: the HTTP server and the S3 API, on that process's view of the store."""

import os
import random
from collections.abc import AsyncIterator, Callable, Hashable, Iterable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import trio

from cli.serve.log import Log
from cli.serve.runtime import (
    SystemRuntime,
    files_for_clients,
    trio_clock_offset,
)
from cli.serve.shared_state import SharedState
from cluster.access.key_custody import KeyCustody
from cluster.base.supervision import keep_running
from cluster.node.coordinator import Coordinator
from cluster.node.preparation import find_state_directory
from cluster.node.waits import NodeWaits
from cluster.objects.deleted_copies import DeletedCopies
from cluster.objects.import_state import read_imported_buckets
from cluster.state.config import Config, expand_drives
from cluster.state.directory import StateDirectory
from ext.api import Extension
from ext.backup.endpoint import answer_backup
from ext.backup.protocol import BACKUP_PATH
from ext.identity.authenticator import Authenticator
from ext.identity.ldap.sessions import LdapSessions
from ext.identity.oidc.web_identities import WebIdentities
from ext.identity.roles.sessions import RoleSessions
from ext.identity.token_service import NodeSessionIssuer
from ext.site import AdminExecutor, ListenerSite, S3PathHandler, S3PortSite
from s3.delegation import DelegatedS3
from s3.dialect import S3Dialect
from s3.errors import S3Error
from s3.http.certificate import Certificate
from s3.http.certificate_files import PASSWORD_VARIABLE, PemFiles
from s3.http.health import Health
from s3.http.proxies import TrustedProxies
from s3.http.rate_limits import RateLimit, RateLimits
from s3.http.server import HttpServer, ServerSettings
from s3.operations import S3Operation, all_actions
from s3.request import Context
from s3.service import S3Service, S3ServiceSettings
from s3.shares import Shares

_LAST_WORK_SECONDS = 10.0  # for the tasks of extensions, after the last request


class FrontEnd:
    """The S3 server of a gateway or of the storage process."""

    def __init__(
        self,
        config: Config,
        core: Coordinator,
        *,
        health: Health,
        refusal: Callable[[], NodeWaits | None],
        certificate: Certificate | None,
        runtime: SystemRuntime,
        log: Log,
        shared: SharedState,
        extensions: Iterable[Extension],
        execute: AdminExecutor,
        number: int = 0,
        on_request: Callable[[Hashable], None] | None = None,
    ) -> None:
        """`refusal` returns why all requests get 503, if they do. `number` identifies the process; see SharedState.

        `on_request` is called with the connection on which a request begins.
        """
        self._certificate = certificate
        self._log = log
        self._shared = shared
        own_drives = sum(ref.node == core.me for ref in core.layout.all_drives())
        self._max_connections = files_for_clients(own_drives)
        extensions = list(extensions)
        context = _make_context(config, core, runtime, extensions, Shares(shared.worker_bytes))
        check_serving = partial(_check_serving, refusal)
        credentials = Authenticator(core, check_serving=check_serving)
        self._site = S3PortSite(
            core=core,
            health=health,
            check_serving=check_serving,
            credentials=credentials,
            execute=execute,
            now=runtime.now,
            context=context,
            emit=runtime.emit,
            rng=runtime.rng,
            find_s3=lambda: self.delegated,
        )
        self._tasks = [extension.process_task for extension in extensions if extension.process_task]
        self.service = _make_service(
            self._site, credentials, self._service_settings(config), extensions
        )
        self._server = HttpServer(
            self.service,
            self.server_settings(config),
            emit=runtime.emit,
            certificate=certificate,
            counts=shared.connections.for_process(number),
            on_request=on_request,
        )
        self.serve = self._server.serve
        self.take_clients = self._server.take_clients
        self.stop = self._server.stop
        self.delegated: DelegatedS3 = DelegatedS3(self.service, context)

    @asynccontextmanager
    async def running_extensions(self) -> AsyncIterator[None]:
        """Runs the process tasks of extensions during the block, and then lets them finish their work."""
        has_stopped = trio.Event()
        async with trio.open_nursery() as nursery:
            for task in self._tasks:
                work = partial(task, self._site, has_stopped)
                nursery.start_soon(
                    partial(keep_running, work, task="an extension", emit=self._site.emit)
                )
            yield
            has_stopped.set()
            nursery.cancel_scope.deadline = trio.current_time() + _LAST_WORK_SECONDS

    def listener_site(self, config: Callable[[], Config], is_stopping: trio.Event) -> ListenerSite:
        """Returns what the listeners of extensions get. `config` returns the settings in force."""
        return ListenerSite(
            port=self._site,
            config=config,
            limits=lambda: client_limits(config(), self._max_connections),
            certificate=self._certificate,
            is_stopping=is_stopping,
        )

    async def configure(self, config: Config) -> None:
        """Applies the reloadable settings, and reloads the certificate."""
        self.service.configure(self._service_settings(config))
        self._server.configure(self.server_settings(config))
        if self._certificate is not None:
            await self._certificate.reload(Path(config.tls_certificate), Path(config.tls_key))

    def server_settings(self, config: Config) -> ServerSettings:
        """Returns the limits of the S3 port in this process."""
        most = self._max_connections
        if most < config.max_connections:
            reason = "raise the hard limit of open files (ulimit -Hn, LimitNOFILE)"
            self._log.line("few_connections", most=most, reason=reason)
        return client_limits(config, min(config.max_connections, most))

    def _service_settings(self, config: Config) -> S3ServiceSettings:
        shared = self._shared
        offset = trio_clock_offset()
        return S3ServiceSettings(
            region=config.region,
            signature_v2=config.signature_v2,
            base_domains=config.domains,
            limits=RateLimits(
                address=RateLimit(config.requests_per_address, shared.address_rates, offset),
                access_key=RateLimit(config.requests_per_key, shared.key_rates, offset),
                bucket=RateLimit(config.requests_per_bucket, shared.bucket_rates, offset),
            ),
        )


def list_s3_operations(extensions: Iterable[Extension]) -> list[S3Operation[Any]]:
    """Returns the S3 operations that these extensions add to the built-in ones."""
    return [operation for extension in extensions for operation in extension.s3_operations]


def find_s3_dialect(extensions: Iterable[Extension]) -> S3Dialect | None:
    """Returns the dialect of the first extension that has one."""
    return next((extension.s3_dialect for extension in extensions if extension.s3_dialect), None)


def _make_context(
    config: Config,
    core: Coordinator,
    runtime: SystemRuntime,
    extensions: Sequence[Extension],
    shares: Shares,
) -> Context:
    """Returns what the handlers of S3 operations get with each request."""
    default_cors = (extension.default_cors for extension in extensions if extension.default_cors)
    state = StateDirectory(find_state_directory(config, expand_drives(config.drives)))
    custody = KeyCustody(
        state, lambda: core.layout, core.vault, runtime, core.key_encryption_keys.has_secrets
    )
    return Context(
        actions=all_actions(list_s3_operations(extensions)),
        ignores_public_acls=any(extension.ignores_public_acls for extension in extensions),
        default_cors=next(default_cors, None),
        dialect=find_s3_dialect(extensions),
        keeps_raw_metadata=any(extension.keeps_raw_metadata for extension in extensions),
        contributions=[
            contribution for extension in extensions for contribution in extension.contributions
        ],
        emit=runtime.emit,
        objects=core.store,
        region=config.region,
        now=runtime.now,
        clock_verdict=core.clock_verdict,
        access_verdict=core.access_clock.verdict,
        has_level=lambda level: core.layout.feature_level >= level,
        day_seconds=config.lifecycle_day_seconds,
        offload=runtime.offload,
        key_encryption_keys=core.key_encryption_keys,
        is_master_key_safe=custody.is_key_safe,
        find_id=core.directory.find_id,
        find_registered=core.registries.find_settings,
        find_imported_buckets=partial(read_imported_buckets, core.registers),
        deleted_copies=DeletedCopies(core.registers),
        shares=shares,
    )


def _check_serving(refusal: Callable[[], NodeWaits | None]) -> None:
    """Raises S3Error if the node serves no clients."""
    if (waits := refusal()) is not None:
        message = f"This node is waiting for {waits.what}."
        headers = ((b"Retry-After", b"5"),)
        raise S3Error("ServiceUnavailable", message, headers=headers, reason=str(waits))


def _make_service(
    site: S3PortSite,
    credentials: Authenticator,
    settings: S3ServiceSettings,
    extensions: Sequence[Extension],
) -> S3Service:
    """Returns the S3 API, with all that the extensions serve on its port."""
    core = site.core
    sessions = NodeSessionIssuer(
        credentials,
        WebIdentities(core),
        RoleSessions(core, credentials),
        LdapSessions(core, site.execute),
    )
    paths: dict[bytes, S3PathHandler] = {BACKUP_PATH: answer_backup}
    for extension in extensions:
        paths |= extension.s3_paths
    return S3Service(
        site.context,
        settings=settings,
        credentials=credentials,
        sessions=sessions,
        health=site.health,
        check_serving=site.check_serving,
        rng=random.Random(site.rng.getrandbits(64)),  # noqa: S311 - ids, no secrets
        emit=site.emit,
        operations=list_s3_operations(extensions),
        paths={path: partial(answer, site) for path, answer in paths.items()},
        services={
            name: partial(answer, site)
            for extension in extensions
            for name, answer in extension.s3_services.items()
        },
        hosts=[extension.s3_hosts(site) for extension in extensions if extension.s3_hosts],
        front_pages=[
            extension.s3_front_page for extension in extensions if extension.s3_front_page
        ],
    )


def client_limits(config: Config, max_connections: int) -> ServerSettings:
    """Returns the limits for the clients of a listener.

    If it can hold fewer connections than `s3.max_connections`, one address must leave an eighth of them to others.
    """
    per_address = config.max_connections_per_address
    if max_connections < config.max_connections:
        per_address = min(per_address, max_connections - max_connections // 8)
    return ServerSettings(
        max_connections=max_connections,
        max_connections_per_address=per_address,
        head_seconds=config.head_seconds,
        idle_seconds=config.idle_seconds,
        upload_pause_seconds=config.upload_pause_seconds,
        download_pause_seconds=config.download_pause_seconds,
        stop_seconds=config.stop_seconds,
        proxies=TrustedProxies(config.trusted_proxies),
    )


def load_certificate(
    config: Config, runtime: SystemRuntime, fallback: PemFiles | None = None
) -> Certificate | None:
    """Loads the TLS certificate of the S3 port. Returns None for plain HTTP. Raises ConfigError."""
    if not config.tls_certificate:
        return None
    return Certificate(
        Path(config.tls_certificate),
        Path(config.tls_key),
        runtime.emit,
        runtime.now,
        fallback,
        password=os.environ.get(PASSWORD_VARIABLE, ""),
    )
