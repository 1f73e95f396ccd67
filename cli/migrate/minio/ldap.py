"""Finds the LDAP identities in MinIO's export, and looks them up in the target's directory."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

import attrs

from cli.client import send_request
from cli.migrate.minio.export import ExportedKey, ExportedMapping, IamExport
from cluster.admin.api.base import AdminError
from cluster.admin.api.ldap import FindLdapGroup, FindLdapPerson, GetLdap
from cluster.base.distinguished_names import normalize_dn
from cluster.base.errors import ConfigError


@attrs.frozen
class FoundEntries:
    """The normalized names of the export's groups and people that the target finds in its directory."""

    groups: frozenset[str]
    people: frozenset[str]
    has_nested_groups: bool


def as_dn(name: str) -> str:
    """Returns the normalized form of a distinguished name, or "" for another name."""
    with suppress(ConfigError):
        return normalize_dn(name)
    return ""


def ldap_parent(key: ExportedKey) -> str:
    """Returns the normalized name of the person to whom a service account belongs, or ""."""
    return as_dn(key.parent) if "ldapUser" in (key.claims or ()) else ""


def external_users(export: IamExport) -> list[tuple[str, ExportedMapping]]:
    """Returns the policies of those who are not MinIO's own users."""
    return _external(export.user_mappings, export.users, export.stsuser_mappings)


def external_groups(export: IamExport) -> list[tuple[str, ExportedMapping]]:
    """Returns the policies of the groups that are not MinIO's own."""
    return _external(export.group_mappings, export.groups, export.stsgroup_mappings)


def _external(
    mappings: Mapping[str, ExportedMapping],
    own: Iterable[str],
    of_sts: Mapping[str, ExportedMapping],
) -> list[tuple[str, ExportedMapping]]:
    """Returns the mappings whose names are not among MinIO's `own`, followed by those for temporary credentials."""
    others = [(name, mappings[name]) for name in sorted(mappings.keys() - own)]
    return [*others, *of_sts.items()]


def look_up_entries(state: Path | None, export: IamExport) -> FoundEntries | None:
    """Returns those LDAP groups and people of the export that the target finds in its directory.

    The result is None if the export names none, or the target has no directory. Raises AdminError and OSError.
    """
    groups = {name for name, _ in external_groups(export) if as_dn(name)}
    people = {name for name, _ in external_users(export) if as_dn(name)}
    people |= {key.parent for key in export.svcaccts.values() if ldap_parent(key)}
    if not groups and not people:
        return None
    directory = None
    with _unless_missing():  # the node may have disabled the extension
        directory = send_request(state, GetLdap())
    if directory is None:
        return None
    found_groups = set()
    found_people = set()
    for dn in groups:
        with _unless_missing():
            send_request(state, FindLdapGroup(dn))
            found_groups.add(dn)
    for dn in people:
        with _unless_missing():
            if send_request(state, FindLdapPerson(dn)).state != "unresolved":
                found_people.add(dn)
    return FoundEntries(
        _unambiguous(groups, found_groups),
        _unambiguous(people, found_people),
        directory.settings.nested_groups,
    )


def _unambiguous(names: set[str], resolved: set[str]) -> frozenset[str]:
    """Returns the normalized names of which all spellings were found. Any other one may stand for two entries."""
    return frozenset(map(as_dn, resolved)).difference(map(as_dn, names - resolved))


@contextmanager
def _unless_missing() -> Iterator[None]:
    """Suppresses an AdminError with status 404."""
    try:
        yield
    except AdminError as error:
        if error.status != 404:
            raise
