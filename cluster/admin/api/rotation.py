"""Messages about the rotation of the cluster's secrets."""

from typing import Annotated, Literal

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse

SecretName = Literal["master-key", "authority"]
type RotationStep = Literal["distribute", "backup", "activate", "rewrap", "confirm", "drop"]


class AwaitedNode(AdminResponse, frozen=True):
    """A member that has not done the current step of a rotation."""

    node_name: str
    is_up: bool
    problem: str  # why it cannot, if it has said so


class RotationStatus(AdminResponse, frozen=True):
    """A rotation that has not ended. In the steps "backup" and "confirm", it waits for the operator."""

    secrets: list[SecretName]
    step: RotationStep
    description: str  # of the step, for people
    started_ms: int
    waiting_for: list[AwaitedNode]


class SecretInfo(AdminResponse, frozen=True):
    """A secret of the cluster."""

    secret: SecretName
    fingerprint: str  # of the one that the answering node uses
    rotated_ms: int | None
    is_on_key_server: bool = False


class SecretsStatus(AdminResponse, frozen=True):
    """The secrets of the cluster, and the rotation that is in progress."""

    secrets: list[SecretInfo]
    rotation: RotationStatus | None


class GetSecretsStatus(AdminRequest[SecretsStatus], frozen=True):
    """Shows when the cluster's secrets were rotated, and what a rotation waits for. It reveals no secret."""

    route = "GET /cluster/secrets"


class StartRotation(AdminRequest[SecretsStatus], frozen=True):
    """Makes new secrets and hands them to all members, which use them once a backup holds them.

    `key_server` says whether the key server is to wrap the new master key. By default it does if it wraps the old one.
    A move to the server also rotates the certificate authority. A move away from it is accepted only on the socket.
    """

    route = "POST /cluster/rotation/start"
    names: Annotated[frozenset[SecretName], msgspec.Meta(min_length=1)]
    key_server: bool | None = None


class ConfirmRotation(AdminRequest[SecretsStatus], frozen=True):
    """Lets a rotation drop the old master key, which ends the sessions and admin tokens that were issued with it."""

    route = "POST /cluster/rotation/confirm"


class CancelRotation(AdminRequest[SecretsStatus], frozen=True):
    """Ends a rotation whose new secrets are not in use yet."""

    route = "POST /cluster/rotation/cancel"


class ExportMasterKeys(AdminRequest[list[bytes]], frozen=True):
    """Returns the master key and the next one, for the backup of a store whose key server has them."""

    route = "POST /master-key/export"
    audience = "local"
