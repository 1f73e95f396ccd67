"""Handles the operations that rotate the cluster's secrets."""

import trio

from cluster.access.rotation import Rotation
from cluster.admin.api import rotation as api
from cluster.admin.api.base import AdminError
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError
from cluster.layout.names import name_of
from cluster.node.core import Core
from cluster.state.secrets import identify_key
from cluster.transport.tls.identity import fingerprint

_DESCRIPTIONS = {
    "distribute": "The members store the new secrets.",
    "backup": "The new secrets are used once they have a backup: run `storectl cluster backup FILE` on any node.",
    "activate": "The members begin to use the new secrets.",
    "rewrap": "What the old master key has encrypted is being encrypted with the new one.",
    "confirm": "The old master key is only kept for the sessions and admin tokens that were issued with it.",
    "drop": "The members drop the old secrets.",
}


async def _get_status(context: AdminContext, _: object) -> api.SecretsStatus:
    core = context.node.core
    record = await context.node.rotation.read()
    key = api.SecretInfo(
        "master-key",
        identify_key(core.vault.key).hex(),
        record.key_rotated_ms or None,
        context.node.keyring.master_key.is_wrapped(core.vault.key) and not record.stores_new_key,
    )
    secrets = [key]
    if (authority := await context.node.rotation.authority.read()) is not None:
        shown = fingerprint(authority.certificate).hex()
        secrets.append(api.SecretInfo("authority", shown, record.authority_rotated_ms or None))
    rotation = None if record.rotation is None else _describe(core, record.rotation)
    return api.SecretsStatus(secrets, rotation)


def _describe(core: Core, rotation: Rotation) -> api.RotationStatus:
    """Describes a rotation in progress. Operators see two of the stored steps as two steps each."""
    problems = dict(rotation.problems)
    awaited = [
        api.AwaitedNode(name_of(core.layout, node), core.is_up(node), problems.get(node, ""))
        for node in rotation.waits_for(core.layout.members)
    ]
    shown: api.RotationStep
    if rotation.step == "prepare":
        shown = "distribute" if awaited or rotation.has_backup else "backup"
    elif rotation.step == "confirm" and rotation.is_confirmed:
        shown = "drop"
    else:
        shown = rotation.step
    new: dict[api.SecretName, bytes] = {
        "master-key": rotation.new_key,
        "authority": rotation.new_authority,
    }
    return api.RotationStatus(
        [name for name in new if new[name]],
        shown,
        _DESCRIPTIONS[shown],
        rotation.started_ms,
        awaited,
    )


async def _start(context: AdminContext, request: api.StartRotation) -> api.SecretsStatus:
    if request.key_server is not None and "master-key" not in request.names:
        raise ConfigError(
            "a store moves to a key server, or back, only with a new master key: rotate that"
        )
    if request.key_server is False and context.caller.kind != "local":
        raise AdminError(
            403,
            "a move away from the key server puts the master key on the disks, so it is accepted only on a node's "
            "own machine: run the command there, with --state DIR",
        )
    await context.node.rotation.start(
        master_key="master-key" in request.names,
        authority="authority" in request.names,
        on_server=request.key_server,
    )
    return await _get_status(context, request)


async def _confirm(context: AdminContext, request: api.ConfirmRotation) -> api.SecretsStatus:
    await context.node.rotation.confirm()
    return await _get_status(context, request)


async def _cancel(context: AdminContext, request: api.CancelRotation) -> api.SecretsStatus:
    await context.node.rotation.cancel()
    return await _get_status(context, request)


async def _export(context: AdminContext, _: api.ExportMasterKeys) -> list[bytes]:
    """Returns the current master key, followed by the one that a rotation is introducing, if any."""
    await trio.lowlevel.checkpoint()
    keys = context.node.core.vault.keys
    return [keys.current, *filter(None, [keys.pending])]


ROTATION_OPERATIONS = (
    AdminOperation(api.ExportMasterKeys, _export),
    AdminOperation(api.GetSecretsStatus, _get_status),
    AdminOperation(api.StartRotation, _start),
    AdminOperation(api.ConfirmRotation, _confirm),
    AdminOperation(api.CancelRotation, _cancel),
)
