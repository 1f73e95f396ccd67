"""The table [ext.key_server]. Credentials are named by their files, which are read again for each use."""

from typing import Annotated

import msgspec

_Text = Annotated[str, msgspec.Meta(min_length=1)]


class TransitSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The transit engine of Vault or OpenBao. It needs one of `token_file`, `role_id` and `kubernetes_role`."""

    url: _Text
    key: _Text
    mount: _Text = "transit"
    namespace: str = ""
    ca_file: str = ""
    token_file: str = ""
    role_id: str = ""
    secret_id_file: str = ""
    kubernetes_role: str = ""
    jwt_file: str = "/var/run/secrets/kubernetes.io/serviceaccount/token"
    auth_mount: str = ""  # by default, "approle" or "kubernetes"


class KmsSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A symmetric key of AWS KMS, or of a server with its API. The credentials are found as by AWS's SDKs."""

    key_id: _Text
    region: _Text
    url: str = ""  # by default, that of AWS in the region
    ca_file: str = ""


class KeyServerSettings(msgspec.Struct, frozen=True):
    """At most one key server."""

    transit: TransitSettings | None = None
    aws_kms: KmsSettings | None = None
