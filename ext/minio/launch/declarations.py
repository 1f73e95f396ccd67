"""Turns MinIO's variables for buckets, webhooks and OpenID Connect into declarations, as for `storectl apply`.

Each kind is a declaration of its own, so that a provider that is down keeps no bucket from being created.
"""

import base64
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any
from urllib.parse import unquote

import attrs
lazy import httpx2

from cluster.base.errors import ConfigError
from cluster.base.tls_client import describe_failure, trust_authorities
from ext.minio.anonymous import ANONYMOUS_MODES, with_anonymous_mode
from ext.minio.launch.variables import Variables
from s3.errors import S3Error
from s3.protocol.names import check_bucket_name

_Json = dict[str, Any]
_BUCKETS = "MINIO_DEFAULT_BUCKETS"
_WEBHOOK = "MINIO_NOTIFY_WEBHOOK"
_OPENID = "MINIO_IDENTITY_OPENID"
_DISCOVERY_SECONDS = 5.0


@attrs.frozen
class Provision:
    """A declaration that a node applies at every start.

    Attributes:
        name: The variables that it comes from.
        declare: Returns the declaration, given a function that lists the buckets. It blocks, and raises ConfigError.
        secrets: The variables that the declaration names as its secrets.
        subject: What is removed when the variables are gone: "target NAME", "provider NAME", "ldap", or nothing.
    """

    name: str
    declare: Callable[[Callable[[], Collection[str]]], _Json]
    secrets: Mapping[str, str] = attrs.field(factory=dict, repr=False)
    subject: str = ""


def provide_buckets(variables: Variables, directories: Sequence[str]) -> Provision | None:
    """Reads `NAME[:MODE],...`. A bucket that exists is left alone, so that a restart never opens it again."""
    modes = dict.fromkeys(directories, "")
    for declared in filter(None, re.split(r"[,;\s]+", variables.take(_BUCKETS))):
        name, _, mode = declared.partition(":")
        try:
            check_bucket_name(name)
        except S3Error as error:
            raise ConfigError(f"{_BUCKETS}: {name}: {error.message}") from error
        if mode and mode not in ANONYMOUS_MODES:
            raise ConfigError(
                f"{_BUCKETS}: {declared}: the mode must be none, download, upload or public"
            )
        modes[name] = mode
    # This is kept between attempts, because one may create a bucket and then fail.
    missing: set[str] = set()

    def declare(list_buckets: Callable[[], Collection[str]]) -> _Json:
        missing.update(modes.keys() - list_buckets())
        return {"buckets": {name: _declare_bucket(name, modes[name]) for name in sorted(missing)}}

    return Provision(_BUCKETS, declare) if modes else None


def _declare_bucket(name: str, mode: str) -> _Json:
    policy = with_anonymous_mode({}, name, "", mode or "none")
    return {"policy": policy} if policy else {}


def provide_webhooks(variables: Variables) -> list[Provision]:
    """Returns a target for each enabled webhook. It is named by its ID, which is `_` for variables without one."""
    provisions = []
    for suffix in variables.suffixes(f"{_WEBHOOK}_ENABLE"):
        if not variables.is_on(f"{_WEBHOOK}_ENABLE{suffix}"):
            continue
        endpoint = f"{_WEBHOOK}_ENDPOINT{suffix}"
        if not (url := variables.take(endpoint)):
            raise ConfigError(f"{_WEBHOOK}_ENABLE{suffix} is on, so {endpoint} must be set")
        token = variables.take(f"{_WEBHOOK}_AUTH_TOKEN{suffix}")
        provisions.append(_provide_webhook(endpoint, suffix[1:] or "_", url, token))
    return provisions


def _provide_webhook(variable: str, name: str, url: str, token: str) -> Provision:
    if match := re.fullmatch(r"(\w+://)([^/?]*)@(.*)", url):  # a target's URL holds no credentials
        user, _, password = match[2].partition(":")
        basic = base64.b64encode(f"{unquote(user)}:{unquote(password)}".encode()).decode()
        url = match[1] + match[3]
        token = token or f"Basic {basic}"
    target: _Json = {"settings": {"kind": "webhook", "url": url}}
    if token:
        target["token"] = {"env": "token"}
    return Provision(
        variable, lambda _: {"targets": {name: target}}, {"token": token}, f"target {name}"
    )


def provide_providers(variables: Variables) -> dict[str, Provision]:
    """Returns the OpenID Connect providers by name, which is `openid` for variables without one."""
    return {
        suffix[1:] or "openid": _provide_provider(variables, suffix)
        for suffix in variables.suffixes(f"{_OPENID}_CONFIG_URL")
        if variables.is_on(f"{_OPENID}_ENABLE{suffix}", default=True)
    }


def _provide_provider(variables: Variables, suffix: str) -> Provision:
    def take(key: str) -> str:
        return variables.take(f"{_OPENID}_{key}{suffix}")

    url = take("CONFIG_URL")
    secret = take("CLIENT_SECRET")
    roles = _split(take("ROLE_POLICY"))
    settings: _Json = {
        "client_id": take("CLIENT_ID"),
        "label": take("DISPLAY_NAME"),
        "allow_http": url.startswith("http://"),
    }
    if not settings["client_id"]:
        raise ConfigError(
            f"{_OPENID}_CONFIG_URL{suffix} is set, so {_OPENID}_CLIENT_ID{suffix} must be, too"
        )
    if roles:
        settings["grants"] = [{"policy": policy, "claims": {"sub": "*"}} for policy in roles]
    else:
        settings["policy_claim"] = take("CLAIM_PREFIX") + (take("CLAIM_NAME") or "policy")
    if scopes := _split(take("SCOPES")):
        settings["scopes"] = [scope for scope in scopes if scope != "openid"]

    name = suffix[1:] or "openid"

    def declare(_: object) -> _Json:
        provider: _Json = {"settings": settings | {"issuer": _fetch_issuer(url)}}
        if secret:
            provider["client_secret"] = {"env": "secret"}
        return {"oidc_providers": {name: provider}}

    return Provision(
        f"{_OPENID}_CONFIG_URL{suffix}", declare, {"secret": secret}, f"provider {name}"
    )


def _fetch_issuer(url: str) -> str:
    """Asks the provider, because the URL of its discovery document does not tell whether the issuer ends in a slash."""
    try:
        answer = httpx2.get(url, timeout=_DISCOVERY_SECONDS, verify=trust_authorities())
        return str(answer.raise_for_status().json()["issuer"])
    except (httpx2.HTTPError, httpx2.InvalidURL, ValueError, LookupError, TypeError) as error:
        raise ConfigError(
            f"{url} gives no discovery document: {describe_failure(error)}"
        ) from error


def _split(text: str) -> list[str]:
    return [word for word in re.split(r"[,\s]+", text) if word]
