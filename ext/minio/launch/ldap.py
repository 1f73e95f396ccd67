"""Turns the variables MINIO_IDENTITY_LDAP_* into the declaration of an LDAP directory."""

import re
from typing import Any

from cluster.base.errors import ConfigError
from ext.minio.launch.declarations import Provision
from ext.minio.launch.variables import Variables

_LDAP = "MINIO_IDENTITY_LDAP"
_ADDRESS = f"{_LDAP}_SERVER_ADDR"
_DEFAULT_PORT = 636  # MinIO's, even without TLS


def provide_ldap(variables: Variables) -> Provision | None:
    """Returns the directory, whose groups are not nested, as in MinIO. Raises ConfigError."""

    def take(key: str) -> str:
        return variables.take(f"{_LDAP}_{key}")

    def require(key: str) -> str:
        if not (value := take(key)):
            raise ConfigError(f"{_ADDRESS} is set, so {_LDAP}_{key} must be, too")
        return value

    if not variables.environment.get(_ADDRESS) or not variables.is_on(
        f"{_LDAP}_ENABLE", default=True
    ):
        return None
    if take("SRV_RECORD_NAME"):
        raise ConfigError(
            f"{_LDAP}_SRV_RECORD_NAME: SRV records are not looked up. Name a server in {_ADDRESS}, "
            "or several with `storectl ldap set`"
        )
    has_starttls = variables.is_on(f"{_LDAP}_SERVER_STARTTLS")
    is_insecure = variables.is_on(f"{_LDAP}_SERVER_INSECURE")
    address = variables.take(_ADDRESS)
    port = "" if re.search(r":\d+$", address) else f":{_DEFAULT_PORT}"
    settings: dict[str, Any] = {
        "urls": [f"{'ldap' if has_starttls or is_insecure else 'ldaps'}://{address}{port}"],
        "allow_plaintext": is_insecure and not has_starttls,
        "user_bases": _split_names(require("USER_DN_SEARCH_BASE_DN")),
        "user_filter": require("USER_DN_SEARCH_FILTER"),
        "nested_groups": False,
    }
    if group_filter := take("GROUP_SEARCH_FILTER"):
        settings["group_filter"] = group_filter
        settings["group_bases"] = _split_names(require("GROUP_SEARCH_BASE_DN"))
    directory: dict[str, Any] = {"settings": settings}
    if password := take("LOOKUP_BIND_PASSWORD"):  # without one, MinIO's bind is anonymous
        settings["bind_dn"] = require("LOOKUP_BIND_DN")
        directory["bind_password"] = {"env": "password"}
    return Provision(_ADDRESS, lambda _: {"ldap": directory}, {"password": password}, "ldap")


def _split_names(text: str) -> list[str]:
    return [name.strip() for name in text.split(";") if name.strip()]
