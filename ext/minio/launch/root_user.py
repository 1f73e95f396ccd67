"""Finds the root key pair among the variables and secret files that MinIO's image reads. It blocks."""

import stat
from pathlib import Path

import msgspec

from cluster.base.presence import may_exist
from cluster.state.secrets import ALLOW_WELL_KNOWN, read_root_key_pair
from ext.minio.environment import root_key_variables
from ext.minio.launch.variables import Variables
from ext.minio.root_names import ROOT_NAMES

_OLD_NAMES = ("MINIO_ACCESS_KEY", "MINIO_SECRET_KEY")
_SECRETS = Path("/run/secrets")  # where relative file names begin
_DEFAULT_FILES = ("access_key", "secret_key")
_DEFAULT = "minioadmin"
_ALLOW = ALLOW_WELL_KNOWN.partition("=")[0]


class MinioRootMissing(msgspec.Struct, frozen=True):
    """Event: no root key pair is given, where MinIO would use its default."""

    advice: str = (
        f"there is no default password, so applications that sign with {_DEFAULT} get status 403. Set {ROOT_NAMES[0]} "
        f"and {ROOT_NAMES[1]} to the key pair that they use, and start again; no data is lost. For development only, "
        f"{ALLOW_WELL_KNOWN} accepts {_DEFAULT}. Generated root keys are in root-credentials.json in the state "
        "directory"
    )


def translate_root(variables: Variables, *, allow_well_known: bool) -> dict[str, str]:
    """Returns the environment with the pair under our names, if there is one, and no longer under MinIO's.

    A well-known secret that is given is allowed, unless the setting forbids it explicitly.
    Files are read now, because the node may not be able to after it has changed its user. Raises ConfigError.
    """
    environment = {
        name: value
        for name, value in variables.environment.items()
        if name.removesuffix("_FILE") not in ROOT_NAMES
    }
    names, given = _take_variables(variables)
    if (
        not given
        and allow_well_known
        and not read_root_key_pair(environment, allow_well_known=True)
    ):
        given = dict.fromkeys(names, _DEFAULT)
    own = {name: value for name, value in environment.items() if name.startswith("STORECTL_")}
    is_allowed = allow_well_known or _ALLOW not in environment
    translated = root_key_variables(own | given, names, allow_well_known=is_allowed)
    if pair := read_root_key_pair(translated, allow_well_known=True):
        environment["STORECTL_ROOT_ACCESS_KEY"] = pair.access_key
        environment["STORECTL_ROOT_SECRET_KEY"] = pair.secret_key
    if (pair := read_root_key_pair(environment, allow_well_known=True)) and pair.is_well_known:
        environment.setdefault(_ALLOW, "true")
    return environment


def secret_paths(file: str) -> tuple[Path, Path]:
    """Returns the places at which MinIO looks for the file that a variable names."""
    return _SECRETS / file, Path(file).absolute()


def _take_variables(variables: Variables) -> tuple[tuple[str, str], dict[str, str]]:
    """Returns the names that are in use, and their variables. A file takes precedence over a value."""
    for names in (ROOT_NAMES, _OLD_NAMES):
        given: dict[str, str] = {}
        for name in names:
            given |= _take_variable(variables, name)
        if given:
            return names, given
    files = {
        f"{name}_FILE": str(_SECRETS / file)
        for name, file in zip(ROOT_NAMES, _DEFAULT_FILES, strict=True)
    }
    # Files that cannot be reached are reported by their reader, because the default password must not replace them.
    return ROOT_NAMES, files if all(may_exist(Path(path)) for path in files.values()) else {}


def _take_variable(variables: Variables, name: str) -> dict[str, str]:
    """Returns NAME_FILE with its whole path, or NAME, or neither.

    As in MinIO, a missing file leaves the value in force. MinIO's image names the default files whether or not they
    exist, and tools such as Portainer carry its variables over to the next image.
    """
    file_variable = f"{name}_FILE"
    file = variables.environment.get(file_variable, "")
    paths = secret_paths(file) if file else ()
    if found := next(filter(_may_have_content, paths), None):
        variables.take(file_variable)
        return {file_variable: str(found)}
    if value := variables.take(name):
        return {name: value}
    if file and file not in _DEFAULT_FILES:
        return {file_variable: str(_SECRETS / file)}  # which is refused when it is read
    return {}


def _may_have_content(path: Path) -> bool:
    try:
        status = path.stat()
    except OSError as error:
        return not isinstance(error, FileNotFoundError)
    return status.st_size > 0 or not stat.S_ISREG(status.st_mode)
