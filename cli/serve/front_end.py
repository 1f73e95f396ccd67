"""The S3 front end of one process: the HTTP server and the S3 API, on that process's view of the store."""

import random
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import trio

from cli.serve.log import Log
from cli.serve.runtime import (
    SystemRuntime,
    files_for_clients,
    trio_clock_offset,
)
from cli.serve.shared_state import SharedState
from cluster.base.supervision import keep_running
from cluster.node.coordinator import Coordinator
from cluster.state.config import Config
from ext.api import Extension
from ext.identity.authenticator import Authenticator
from ext.identity.ldap.sessions import LdapSessions
from ext.identity.oidc.web_identities import WebIdentities
from ext.identity.roles.sessions import RoleSessions
from ext.identity.token_service import NodeSessionIssuer
from ext.site import AdminExecutor, ListenerSite, S3PortSite
from s3.delegation import DelegatedS3
from s3.http.certificate import Certificate, PemFiles
from s3.http.health import Health
from s3.http.proxies import TrustedProxies
from s3.http.rate_limits import RateLimit, RateLimits
from s3.http.server import HttpServer, ServerSettings
from s3.operations import all_actions
from s3.request import Context
from s3.service import S3Service, S3ServiceSettings

_LAST_WORK_SECONDS = 10.0  # for the tasks of extensions, after the last request


class FrontEnd:
    """The S3 server of a gateway or of the storage process."""

    def __init__(
        self,
        config: Config,
        core: Coordinator,
        *,
        health: Health,
        refusal: Callable[[], str],
        certificate: Certificate | None,
        runtime: SystemRuntime,
        log: Log,
        shared: SharedState,
        extensions: Iterable[Extension],
        execute: AdminExecutor,
        number: int = 0,
    ) -> None:
        """`refusal` returns why all requests get 503, if they do. `number` identifies the process; see SharedState."""
        self._certificate = certificate
        self._log = log
        self._shared = shared
        own_drives = sum(ref.node == core.me for ref in core.layout.all_drives())
        self._max_connections = files_for_clients(own_drives)
        operations = [operation for one in extensions for operation in one.s3_operations]
        dialect = next((one.s3_dialect for one in extensions if one.s3_dialect), None)
        context = Context(
            actions=all_actions(operations),
            ignores_public_acls=any(one.ignores_public_acls for one in extensions),
            default_cors=next((one.default_cors for one in extensions if one.default_cors), None),
            dialect=dialect,
            keeps_raw_metadata=any(one.keeps_raw_metadata for one in extensions),
            contributions=[each for one in extensions for each in one.contributions],
            emit=runtime.emit,
            objects=core.store,
            region=config.region,
            now=runtime.now,
            clock_verdict=core.clock_verdict,
            has_level=lambda level: core.layout.feature_level >= level,
            day_seconds=config.lifecycle_day_seconds,
            offload=runtime.offload,
            key_encryption_keys=core.key_encryption_keys,
            find_id=core.directory.find_id,
            find_registered=core.registries.find_settings,
        )
        credentials = Authenticator(core, refusal=refusal)
        site = self._site = S3PortSite(
            core=core,
            health=health,
            credentials=credentials,
            execute=execute,
            now=runtime.now,
            context=context,
            emit=runtime.emit,
            rng=runtime.rng,
            find_s3=lambda: self.delegated,
        )
        self._tasks = [one.process_task for one in extensions if one.process_task is not None]
        self.service = S3Service(
            context,
            settings=self._service_settings(config),
            credentials=credentials,
            sessions=NodeSessionIssuer(
                credentials,
                WebIdentities(core),
                RoleSessions(core, credentials),
                LdapSessions(core, execute),
            ),
            health=health,
            rng=random.Random(runtime.rng.getrandbits(64)),  # noqa: S311 - ids, no secrets
            emit=runtime.emit,
            operations=operations,
            paths={
                path: partial(answer, site)
                for one in extensions
                for path, answer in one.s3_paths.items()
            },
            services={
                name: partial(answer, site)
                for one in extensions
                for name, answer in one.s3_services.items()
            },
            hosts=[one.s3_hosts(site) for one in extensions if one.s3_hosts is not None],
            front_pages=[one.s3_front_page for one in extensions if one.s3_front_page is not None],
        )
        self._server = HttpServer(
            self.service,
            self.server_settings(config),
            emit=runtime.emit,
            certificate=certificate,
            counts=shared.connections.for_process(number),
        )
        self.serve = self._server.serve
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


def client_limits(config: Config, max_connections: int) -> ServerSettings:
    """Returns the limits for the clients of a listener."""
    return ServerSettings(
        max_connections=max_connections,
        max_connections_per_address=config.max_connections_per_address,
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
        Path(config.tls_certificate), Path(config.tls_key), runtime.emit, runtime.now, fallback
    )
