"""Puts together what a node needs in order to stand in for `minio server`. It blocks."""

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import attrs

from cluster.base.errors import ConfigError
from cluster.base.presence import exists, is_visible
from cluster.state.config import Config, load_config
from cluster.state.secrets import read_root_key_pair
from ext.api import Extension
from ext.minio.launch.addresses import find_console_address, find_s3_address
from ext.minio.launch.certificates import Certificates, read_certs_dir, trust_also
from ext.minio.launch.command_line import CommandLine
from ext.minio.launch.console import CALLBACK_PATH, console_extension
from ext.minio.launch.declarations import (
    Provision,
    provide_buckets,
    provide_providers,
    provide_webhooks,
)
from ext.minio.launch.ldap import provide_ldap
from ext.minio.launch.restrictions import refuse_restrictions
from ext.minio.launch.root_user import MinioRootMissing, translate_root
from ext.minio.launch.variables import CORS_VARIABLE, MinioSettingUnused, Variables
from ext.minio.launch.volumes import PEER_PORT, find_bucket_directories, list_volume, place_node
from s3.http.certificate_files import PASSWORD_VARIABLE

_CONSOLE_PORT = 9001


@attrs.frozen(kw_only=True)
class MinioServer:
    """The translation of one command line and its environment.

    Attributes:
        volumes: The directories of this node.
        seeds: The peer addresses of the cluster, or none for a single node.
        environment: The environment in which the node is to run.
        settings: Fields of Config, which override those of the environment.
        console: An extension that leads browsers to the console.
        provisions: What the node declares at every start.
        events: What it logs first.
        warnings: What its status shows for as long as it runs.
        entries: The names in the first volume, as they were before the provisions were made.
    """

    volumes: Sequence[str]
    seeds: tuple[str, ...]
    environment: Mapping[str, str] = attrs.field(repr=False)
    settings: Mapping[str, Any]
    console: Extension
    provisions: Sequence[Provision]
    events: Sequence[object]
    warnings: Sequence[str]
    entries: frozenset[str]


def translate_server(line: CommandLine, environment: Mapping[str, str]) -> MinioServer:
    """Translates without writing anything. Raises ConfigError for what cannot be served."""
    variables = Variables(environment)
    refuse_restrictions(variables.environment)
    volumes = _find_volumes(line, variables)
    config = load_config(None, variables.environment, {})
    placement = place_node(
        volumes,
        peer_address=config.peer_address,
        has_secret="STORECTL_CLUSTER_SECRET" in variables.environment,
    )
    translated = translate_root(variables, allow_well_known=config.allow_well_known_keys)
    home = Path(environment.get("HOME", "/"))
    certificates = _find_certificates(line, variables, config, volumes, home)
    if certificates.authorities:
        trust_also(certificates.authorities, translated)
    if password := variables.take("MINIO_CERT_PASSWD"):
        translated[PASSWORD_VARIABLE] = password

    settings = _translate_settings(line, variables, config)
    settings.update(certificates.settings)
    if placement.seeds:
        settings |= {"peer_listen": f":{PEER_PORT}", "peer_address": placement.peer_address}
    providers = provide_providers(variables)
    console = _translate_console(variables, list(providers), settings)
    entries = list_volume(Path(placement.volumes[0]))
    directories, not_served = find_bucket_directories(Path(placement.volumes[0]))
    buckets = provide_buckets(variables, directories)
    provisions = [buckets] if buckets else []
    provisions += [*provide_webhooks(variables), *providers.values()]
    if ldap := provide_ldap(variables):
        provisions.append(ldap)
    is_ldap_off = not variables.is_on("MINIO_IDENTITY_LDAP_ENABLE", default=True)
    if is_ldap_off and "ldap" not in config.disabled_extensions:
        # A directory that has users stays connected, so that they do not lose their access keys.
        settings.setdefault("extension_settings", {})["ldap"] = {"sign_in": False}

    events: list[object] = [
        MinioSettingUnused(*unused_option) for unused_option in line.unused.items()
    ]
    events += [*certificates.unused, *variables.unused(), *not_served]
    if read_root_key_pair(translated, allow_well_known=True) is None:
        events.append(MinioRootMissing())
    return MinioServer(
        volumes=placement.volumes,
        seeds=placement.seeds,
        environment=translated,
        settings=settings,
        console=console,
        provisions=provisions,
        events=events,
        warnings=certificates.warnings,
        entries=entries,
    )


def _find_volumes(line: CommandLine, variables: Variables) -> Sequence[str]:
    """Without any in the command, these are the volumes of Bitnami's image, which has no command either."""
    # If these two were ignored, each node of a cluster would form a store of its own.
    if line.config or variables.take("MINIO_CONFIG"):
        raise ConfigError(
            "MinIO's YAML configuration is not read: give its pools and addresses as arguments"
        )
    if variables.is_on("MINIO_DISTRIBUTED_MODE_ENABLED"):
        raise ConfigError(
            "instead of MINIO_DISTRIBUTED_MODE_ENABLED, name the drives of all nodes, as in "
            "`server http://minio{1...4}/data`, or use the Helm chart of storectl"
        )
    if volumes := line.volumes or variables.take("MINIO_VOLUMES", "MINIO_DATA_DIR").split():
        return volumes
    return ["/bitnami/minio/data" if is_visible(Path("/bitnami")) else "/data"]


def _find_certificates(
    line: CommandLine, variables: Variables, config: Config, volumes: Sequence[str], home: Path
) -> Certificates:
    """Reads the directory that MinIO would read. Raises ConfigError if HTTPS is asked for without a certificate."""
    has_scheme = variables.take("MINIO_SCHEME").lower() == "https"
    named = line.certs_dir or ("/certs" if has_scheme else "")
    default = home / ".minio/certs"
    if named or not _is_foreign(home):
        certificates = read_certs_dir(Path(named) if named else default, is_named=bool(named))
    elif config.tls_certificate:
        certificates = Certificates(settings={}, authorities=b"", unused=[])
    else:
        warning = (
            f"HTTPS is off, and {default} could not be examined for certificates, because {home} is another user's. "
            "Set HOME to a directory of this user, or name the certificates with --certs-dir"
        )
        unused = [MinioSettingUnused(str(default), warning)]
        certificates = Certificates(
            settings={}, authorities=b"", unused=unused, warnings=(warning,)
        )
    needs_tls = has_scheme or any(volume.startswith("https://") for volume in volumes)
    if needs_tls and not (certificates.settings or config.tls_certificate):
        raise ConfigError(
            f"MINIO_SCHEME or a drive's URL asks for HTTPS: put public.crt and private.key into {named or default}"
        )
    return certificates


def _is_foreign(home: Path) -> bool:
    """Returns whether the home directory is closed and not this user's, as when a service has inherited root's."""
    try:
        exists(home / ".minio")
    except OSError as error:
        is_own = is_visible(home) and home.stat().st_uid == os.geteuid()
        return isinstance(error, PermissionError) and not is_own
    return False


def _translate_settings(line: CommandLine, variables: Variables, config: Config) -> dict[str, Any]:
    listen = find_s3_address(line, variables)
    console = find_console_address(line, variables)
    host, _, port = listen.rpartition(":")
    if not console:
        console_port = config.admin_listen.rpartition(":")[2] or str(_CONSOLE_PORT)
        console_host = config.admin_listen.rpartition(":")[0] or host
        if console_port == port:
            console_port = "0"  # the system then chooses a free one
        console = f"{console_host}:{console_port}"
    settings: dict[str, Any] = {
        "listen": listen,
        "admin_listen": console,
        "extensions": (*config.extensions, "minio"),
    }
    variables.take(CORS_VARIABLE)
    if line.json:
        settings["log_format"] = "json"
    if region := variables.take("MINIO_SITE_REGION", "MINIO_REGION", "MINIO_REGION_NAME"):
        settings["region"] = region
    if domains := variables.take("MINIO_DOMAIN").lower().replace(",", " ").split():
        # For MinIO, the host minio.DOMAIN is the server itself, and not a bucket.
        settings["domains"] = (
            *config.domains,
            *(f"minio.{domain}" for domain in domains),
            *domains,
        )
    if url := variables.take("MINIO_SERVER_URL"):
        settings["public_url"] = url
    if kind := variables.take("MINIO_PROMETHEUS_AUTH_TYPE"):
        settings["metrics_public"] = kind.lower() == "public"
    if not variables.is_on("MINIO_BROWSER", default=True):
        settings["admin_listen"] = ""
    return settings


def _translate_console(
    variables: Variables, providers: Sequence[str], settings: dict[str, Any]
) -> Extension:
    """Returns the console's redirects, and adds to `settings` the redirect URI that the provider already knows.

    Several providers keep their own callbacks, because a shared one allows mix-up attacks (RFC 9700, 4.4).
    """
    if not settings["admin_listen"]:
        return Extension()
    url = variables.take("MINIO_BROWSER_REDIRECT_URL")
    if url and not re.fullmatch(r"https?://[!-~]+", url):
        raise ConfigError(
            "MINIO_BROWSER_REDIRECT_URL must be a URL such as https://console.example.com"
        )
    provider = providers[0] if len(providers) == 1 else ""
    if provider:
        redirect_uri = _find_redirect_uri(variables, provider, url)
        settings["extension_settings"] = {"oidc": {"redirect_uris": {provider: redirect_uri}}}
    port = settings["admin_listen"].rpartition(":")[2]
    redirects = variables.is_on("MINIO_BROWSER_REDIRECT", default=True)
    return console_extension(
        url=url if redirects else "",
        port=int(port) if redirects and port.isdecimal() else 0,
        provider=provider,
    )


def _find_redirect_uri(variables: Variables, provider: str, console_url: str) -> str:
    """Returns where a provider sends the browser back to. A mere path is relative to the host of each request."""
    names = [f"MINIO_IDENTITY_OPENID_REDIRECT_URI{suffix}" for suffix in (f"_{provider}", "")]
    is_dynamic = any(variables.is_on(name.replace("_URI", "_URI_DYNAMIC", 1)) for name in names)
    if is_dynamic:
        return CALLBACK_PATH
    return variables.take(*names) or console_url.rstrip("/") + CALLBACK_PATH
