"""Assembles the extension, which does nothing without settings."""

from cluster.base.errors import ConfigError
from ext.api import Extension
from ext.key_server.settings import KeyServerSettings
lazy from ext.key_server.kms import KmsServer
lazy from ext.key_server.transit import TransitServer


def setup_key_server(settings: KeyServerSettings) -> Extension:
    """Returns the extension. Raises ConfigError for settings that cannot work."""
    if settings.transit is not None and settings.aws_kms is not None:
        raise ConfigError("[ext.key_server]: configure either transit or aws_kms, not both")
    if settings.transit is not None:
        return Extension(key_server=TransitServer(settings.transit))
    if settings.aws_kms is not None:
        return Extension(key_server=KmsServer(settings.aws_kms))
    return Extension()
