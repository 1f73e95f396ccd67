"""Reads MinIO's variables for the root key pair."""

from collections.abc import Mapping

import msgspec

from cluster.base.errors import ConfigError
from cluster.state.secrets import read_root_key_pair
from ext.minio.root_names import ROOT_NAMES

_OUR_NAMES = ("STORECTL_ROOT_ACCESS_KEY", "STORECTL_ROOT_SECRET_KEY")


class MinioVariablesIgnored(msgspec.Struct, frozen=True):
    """Event: MinIO's variables for the root key pair are set, but the extension is not enabled."""

    advice: str = (
        'MINIO_ROOT_USER and MINIO_ROOT_PASSWORD have no effect: add "minio" to node.extensions'
    )


def translate_variables(
    environment: Mapping[str, str], names: tuple[str, str] = ROOT_NAMES
) -> dict[str, str]:
    """Returns those of MinIO's variables that are set, including their _FILE forms, under our names."""
    return {
        ours + suffix: environment[theirs + suffix]
        for theirs, ours in zip(names, _OUR_NAMES, strict=True)
        for suffix in ("", "_FILE")
        if theirs + suffix in environment
    }


def root_key_variables(
    environment: Mapping[str, str],
    names: tuple[str, str] = ROOT_NAMES,
    *,
    allow_well_known: bool = False,
) -> dict[str, str]:
    """Returns the variables to add to the environment. Raises ConfigError for an unusable or ambiguous key pair."""
    translated = translate_variables(environment, names)
    try:
        pair = read_root_key_pair(translated, allow_well_known=allow_well_known)
    except ConfigError as error:
        message = str(error)
        for theirs, ours in zip(names, _OUR_NAMES, strict=True):
            message = message.replace(ours, theirs)
        raise ConfigError(message) from None
    own = read_root_key_pair(environment, allow_well_known=allow_well_known)
    if pair and own and pair != own:
        raise ConfigError(
            "MINIO_ROOT_* and STORECTL_ROOT_* give different key pairs: unset one of them"
        )
    return {} if own else translated
