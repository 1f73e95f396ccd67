"""Handles `mc admin config set` for webhooks, and the `mc admin service restart` with which jobs follow it."""

import shlex

from cluster.admin.api.base import AdminError
from cluster.admin.api.nodes import ListNodes, SetMaintenance
from ext.minio.calls import MinioCall, MinioError, MinioOperation
from ext.notifications.api import AddTarget, TargetSettings

_DEFAULT_TARGET = "_"  # the name that MinIO gives a target without one
# Every target has a durable queue without a limit, which is what the keys about the queue ask for at most.
_WEBHOOK_KEYS = frozenset(
    {"endpoint", "auth_token", "enable", "queue_dir", "queue_limit", "comment"}
)
# What to use instead of another part of the configuration, by the beginning of its name.
_REPLACEMENTS = {
    "notify_": "`storectl target add`",
    "identity_": "`storectl oidc set`",
    "audit_": "the settings of the section audit",
    "region": "the setting s3.region",
    "site": "the setting s3.region",
    "api": "the settings of the sections s3 and ext.minio",
}


async def _set_configuration(call: MinioCall) -> None:
    """Adds or replaces the webhooks, one per line. Nothing changes unless all lines are understood."""
    try:
        lines = [shlex.split(line, comments=False) for line in call.body.decode().splitlines()]
    except ValueError as error:
        raise AdminError(400, "the configuration is not text with closed quotes") from error
    for request in [_parse_webhook(*words) for words in lines if words]:
        await call.run(request)


def _parse_webhook(section: str, *pairs: str) -> AddTarget:
    kind, _, name = section.partition(":")
    if kind != "notify_webhook":
        instead = next(
            (text for start, text in _REPLACEMENTS.items() if kind.startswith(start)),
            "the configuration file",
        )
        raise _not_served(f"the configuration {kind[:64]}", instead)
    given = {key: value for key, _, value in (pair.partition("=") for pair in pairs) if value}
    if given.keys() - _WEBHOOK_KEYS:  # which are not named, since one may be a part of a secret
        known = ", ".join(sorted(_WEBHOOK_KEYS))
        raise _not_served(f"keys of a webhook other than {known}", "`storectl target add`")
    if given.get("enable", "on") != "on":
        raise _not_served("disabled targets", "`storectl target remove`")
    if "endpoint" not in given:
        raise AdminError(400, "a webhook is replaced as a whole, so it needs its endpoint")
    settings = TargetSettings(kind="webhook", url=given["endpoint"])
    return AddTarget(name or _DEFAULT_TARGET, settings, given.get("auth_token", ""), replace=True)


async def _control_service(call: MinioCall) -> object:
    """Confirms a restart without one, because all that `mc` can change is in force at once."""
    action = call.parameter("action")
    if action not in {"restart", "unfreeze"}:
        instead = "`storectl node maintenance` and your service manager"
        raise _not_served(f"the action {action[:64]}", instead)
    hosts = [{"host": node.name} for node in await call.run(ListNodes())]
    return {"action": action, "dryRun": call.parameters("dry-run") == ["true"], "results": hosts}


def _not_served(what: str, instead: str) -> MinioError:
    return MinioError(501, "NotImplemented", f"storectl does not serve {what}: use {instead}")


MINIO_CONFIGURATION_OPERATIONS = (
    MinioOperation("PUT set-config-kv", _set_configuration, AddTarget, decrypts=True),
    MinioOperation("POST service", _control_service, SetMaintenance),
)
