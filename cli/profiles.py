"""Named endpoints with their credentials, which commands read from a private file of the user."""

import os
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import urlsplit

import msgspec

from cluster.base.errors import ConfigError
from cluster.base.presence import exists
from cluster.state.durable_files import write_private
from cluster.state.input_files import read_text
from cluster.state.secrets import describe_exposure

DEFAULT_PROFILE = "default"  # applies if a command names neither a node nor a profile


class Endpoint(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The admin listener of a node, and the credential to present there: a token, or else an access key."""

    url: str
    ca_file: str = ""  # if empty, the system's certificate authorities are trusted
    token: str = ""
    access_key: str = ""
    secret_key: str = ""
    session_token: str = ""  # of a temporary access key

    def __repr__(self) -> str:
        return f"Endpoint({self.url!r})"


def normalize_url(url: str) -> str:
    """Returns the URL of an admin listener without a trailing slash. Raises ConfigError if it is not one."""
    if not _is_origin(url):
        raise ConfigError("the endpoint must look like https://HOST:PORT or http://HOST:PORT")
    return url.rstrip("/")


def _is_origin(url: str) -> bool:
    """Returns whether a URL consists of an HTTP scheme, a host and an optional port, and of nothing else."""
    try:
        parts = urlsplit(url)
        if parts.scheme not in {"http", "https"} or not parts.hostname or parts.port == 0:
            return False
    except ValueError:
        return False
    has_no_path = url.rstrip("/") == f"{parts.scheme}://{parts.netloc}"
    return has_no_path and "@" not in url and url.isascii()


def endpoint_from_environment(url: str, environment: Mapping[str, str]) -> Endpoint:
    """Returns an endpoint with the credential that the environment holds. Raises ConfigError if it holds none."""
    url = normalize_url(url)
    if token := environment.get("STORECTL_TOKEN"):
        return Endpoint(url, token=token)
    for prefix, access, secret in (
        ("STORECTL", "ACCESS_KEY", "SECRET_KEY"),
        ("AWS", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY"),
    ):
        if access_key := environment.get(f"{prefix}_{access}"):
            if not environment.get(f"{prefix}_{secret}"):
                raise ConfigError(f"{prefix}_{access} is set, but {prefix}_{secret} is not")
            return Endpoint(
                url,
                access_key=access_key,
                secret_key=environment[f"{prefix}_{secret}"],
                session_token=environment.get(f"{prefix}_SESSION_TOKEN", ""),
            )
    raise ConfigError(
        f"there is no credential for {url}: set STORECTL_TOKEN, or STORECTL_ACCESS_KEY and "
        "STORECTL_SECRET_KEY, or save a profile with `storectl profile set`"
    )


def profiles_path() -> Path:
    """Returns the path of the file, according to the XDG Base Directory Specification."""
    directory = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")  # noqa: PTH111 - never raises
    return Path(directory, "storectl", "profiles.json")


def read_profiles() -> dict[str, Endpoint]:
    """Returns the profiles by name. Raises ConfigError if the file is invalid, or if other users can read it."""
    path = profiles_path()
    if exposure := describe_exposure(path):
        raise ConfigError(exposure)
    try:
        text = read_text(path) if exists(path) else "{}"
        return msgspec.json.decode(text, type=dict[str, Endpoint])
    except (OSError, RecursionError, msgspec.MsgspecError) as error:
        raise ConfigError(f"{path} cannot be read: {error}") from error


def write_profiles(profiles: Mapping[str, Endpoint]) -> None:
    """Replaces the file atomically. Raises ConfigError."""
    path = profiles_path()
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_private(path, msgspec.json.format(msgspec.json.encode(profiles)) + b"\n")
    except OSError as error:
        raise ConfigError(f"{path} cannot be written: {error.strerror}") from error
