"""Assembles the extension, which does nothing without settings."""
# ruff: noqa: PLC0415 - most nodes have no key server, and need not load an HTTP client for it

from cluster.base.errors import ConfigError
from ext.api import Extension
from ext.key_server.settings import KeyServerSettings


def setup_key_server(settings: KeyServerSettings) -> Extension:
    """Returns the extension. Raises ConfigError for settings that cannot work."""
    if settings.transit is not None and settings.aws_kms is not None:
        raise ConfigError("[ext.key_server]: configure either transit or aws_kms, not both")
    if settings.transit is not None:
        from ext.key_server.transit import TransitServer

        return Extension(key_server=TransitServer(settings.transit))
    if settings.aws_kms is not None:
        from ext.key_server.kms import KmsServer

        return Extension(key_server=KmsServer(settings.aws_kms))
    return Extension()
