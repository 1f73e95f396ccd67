"""Finds the environment variables that look like settings, but that nothing reads. Pure.

They are reported and not refused, because a node does not control its environment.
"""

import difflib
import re
from collections.abc import Mapping

import msgspec

from cluster.state.config import ENVIRONMENT_PREFIX, describe_settings, variable_of_setting

# These are without the prefix. A node often inherits those of other programs from its shell.
_OTHER_NAMES = (
    # A node reads these.
    "CLUSTER_SECRET",
    "JOIN_TOKEN",
    "ROOT_ACCESS_KEY",
    "ROOT_ACCESS_KEY_FILE",
    "ROOT_SECRET_KEY",
    "ROOT_SECRET_KEY_FILE",
    "STATE",
    "TLS_KEY_PASSWORD",
    # Other commands read these.
    "ACCESS_KEY",
    "CA_FILE",
    "ENDPOINT",
    "PASSPHRASE",
    "PASSPHRASE_FILE",
    "PROFILE",
    "SEARCH_ROOT",
    "SECRET_KEY",
    "SESSION_TOKEN",
    "SOURCE_ACCESS_KEY",
    "SOURCE_SECRET_KEY",
    "SOURCE_SESSION_TOKEN",
    "TOKEN",
    # The units for systemd, `make cluster` and the tests read these.
    "OPTIONS",
    "FIRST_ADMIN_PORT",
    "FIRST_PEER_PORT",
    "FIRST_PORT",
    "SCREENSHOTS",
    "TEST_MINIO",
)
# Kubernetes sets these for each Service whose name begins with storectl, and also NAME_PORT to such a URL.
_SERVICE_LINK = re.compile(r"_SERVICE_(HOST$|PORT($|_))|_PORT_\d+_(TCP|UDP|SCTP)($|_)")
_SERVICE_URLS = ("tcp://", "udp://", "sctp://")


class VariableUnknown(msgspec.Struct, frozen=True):
    """Event: a variable has the prefix of the settings, but no effect. Its value may be a secret, and is left out."""

    variable: str
    advice: str

    def describe(self) -> str:
        """Returns the warning as a sentence."""
        return f"the variable {self.variable} is unknown, and {self.advice}"


def find_unknown_variables(environment: Mapping[str, str]) -> list[VariableUnknown]:
    """Returns an event for each unknown variable."""
    settings = [variable_of_setting(name) for name, _, _ in describe_settings()]
    known = [*(name.removeprefix(ENVIRONMENT_PREFIX) for name in settings), *_OTHER_NAMES]
    unknown = []
    for variable, value in sorted(environment.items()):
        name = variable.removeprefix(ENVIRONMENT_PREFIX)
        if name == variable or name in known:
            continue
        if not _is_service_link(variable, value):
            unknown.append(VariableUnknown(variable, _advise(name, known)))
    return unknown


def _is_service_link(variable: str, value: str) -> bool:
    if variable.endswith("_PORT") and value.startswith(_SERVICE_URLS):
        return True
    return _SERVICE_LINK.search(variable) is not None


def _advise(name: str, known: list[str]) -> str:
    if name.startswith("EXT_"):
        return "it has no effect: give the settings of extensions in the configuration file"
    if closest := difflib.get_close_matches(name.upper(), known, n=1):
        return f"it has no effect: did you mean {ENVIRONMENT_PREFIX}{closest[0]}?"
    return "it has no effect: unset it, or find its setting with `storectl config show`"
