"""The registry of remotes, and the clients with which a process talks to them."""

from fnmatch import fnmatchcase
from functools import partial
from typing import NamedTuple

from cluster.access.registries import EntryKind, RegistryEntry
from cluster.admin.api.remotes import RemoteSettings
from cluster.base.ids import DEFAULT_ACCOUNT
from cluster.base.runtime import Runtime
from cluster.base.tls_client import trust_authorities
from cluster.node.coordinator import Coordinator
from cluster.objects.model import Bucket
from s3.buckets.ownership import bucket_owner_id
lazy from s3.remote import RemoteS3

REMOTES = EntryKind("remote", RemoteSettings)


def may_replicate(settings: RemoteSettings, source: Bucket, destination: str) -> bool:
    """Returns whether a remote lets a bucket replicate to one of its buckets.

    Stored settings have the ids of their accounts, so a later account with the same name does not inherit the remote.
    """
    is_allowed = any(fnmatchcase(destination, pattern) for pattern in settings.buckets or ("*",))
    return is_allowed and bucket_owner_id(source) in {DEFAULT_ACCOUNT, *settings.accounts}


# With an alias, the definition of the class does not load the lazy import.
type _Client = RemoteS3


class _Known(NamedTuple):
    """A client, and the entry from which it was made."""

    entry: RegistryEntry[RemoteSettings]
    client: _Client


class RemoteClients:
    """The clients of one user of remotes in one process, each with its pool of connections. Close it with `aclose`."""

    def __init__(self, core: Coordinator) -> None:
        self._registry = core.registries.of(REMOTES)
        self._runtime = core.runtime
        self._clients: dict[str, _Known] = {}

    async def find(self, name: str) -> RemoteS3:
        """Returns the client of a remote. It is cheap, so call it for each transfer to follow changes of the remote.

        Raises:
            NotFoundError: There is no such remote.
            UnavailableError: The system set has no quorum, or the secret key cannot be decrypted.
        """
        entry = await self._registry.find(name)
        known = self._clients.get(name)
        if known is not None and known.entry == entry:
            return known.client
        client = await make_client(entry.settings, self._registry.secret_of(entry), self._runtime)
        replaced = self._clients.get(name)
        self._clients[name] = _Known(entry, client)
        if replaced is not None:
            await replaced.client.aclose()
        return client

    async def aclose(self) -> None:
        """Closes the idle connections."""
        while self._clients:
            _, known = self._clients.popitem()
            await known.client.aclose()


async def make_client(settings: RemoteSettings, secret_key: str, runtime: Runtime) -> RemoteS3:
    """Returns a client that has not connected yet. Raises ConfigError if the certificates cannot be read."""
    tls = await runtime.offload(partial(trust_authorities, settings.ca_certificates))
    return RemoteS3(
        settings.url,
        settings.access_key,
        secret_key,
        now=lambda: runtime.wall_ms() / 1000,
        region=settings.region,
        tls=tls,
    )
