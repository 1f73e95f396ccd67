"""The timeouts around client libraries exclude lookups, and their errors blame a lookup that has failed."""

import importlib
import socket
import threading
import time
import warnings
from contextlib import aclosing

import pytest
from psycopg.conninfo import conninfo_to_dict

from cluster.admin.api.ldap import LdapSettings
from cluster.base import lookups
from cluster.base.timeouts import fail_after_waiting
from cluster.engine.local.file_system import directory_calls
from ext.identity.ldap.client import LdapAccess, LdapClient
from ext.identity.ldap.errors import DirectoryDownError
from ext.notifications.api import TargetSettings
from ext.notifications.senders import kafka, nats
from ext.notifications.senders.base import Notification, TargetAccess, TargetDownError
from ext.notifications.senders.redis import RedisSender
from ext.postgres.address import SchemaAddress, look_up_hosts
from ext.postgres.connections import connect_session

TIMEOUT_SECONDS = 0.3
LOOKUP_SECONDS = 0.5
ADDRESSES = ("127.0.0.2", "127.0.0.1")
BLAME = "the lookup of slow.invalid has failed"
MESSAGE = Notification("id", "bucket/key", b"{}")


@pytest.fixture(autouse=True)
def name_server(monkeypatch):
    """Imitates a resolver that knows `twice.invalid`, and takes long to find that it does not know `slow.invalid`."""
    original = socket.getaddrinfo

    def getaddrinfo(host, *arguments, **options):
        if host == "twice.invalid":
            return [original(address, *arguments, **options)[0] for address in ADDRESSES]
        if host == "slow.invalid":
            time.sleep(LOOKUP_SECONDS)
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return original(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


def schema_at(conninfo):
    return SchemaAddress(conninfo=conninfo, schema="storectl", allows_fsync_off=False)


def target_at(kind, hosts):
    return TargetAccess(TargetSettings(kind=kind, url=f"{kind}://{hosts}", topic="events"), "", "")


def directory_at(host):
    # The import would take longer than the timeout, and ldap3 uses deprecated names of pyasn1.
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        importlib.import_module("ext.identity.ldap.connection")
    settings = LdapSettings(urls=(f"ldap://{host}",), user_bases=("dc=x",), allow_plaintext=True)
    return LdapAccess(settings, "")


def test_a_lookup_is_given_up(monkeypatch):
    monkeypatch.setattr(lookups, "MAX_LOOKUP_SECONDS", 0.01)
    with pytest.raises(socket.gaierror, match=r"the lookup of slow\.invalid has no result"):
        lookups.look_up("slow.invalid")


@pytest.mark.slow
def test_the_inspection_of_a_drive_waits_for_the_lookup_but_not_for_a_hung_disk(
    monkeypatch, tmp_path
):
    monkeypatch.setattr(directory_calls, "DIRECTORY_TIMEOUT_SECONDS", TIMEOUT_SECONDS)
    database = tmp_path / "database"
    has_ended = threading.Event()

    def inspect(location):
        if location != database:
            return has_ended.wait()
        with pytest.raises(OSError, match=BLAME):
            connect_session(schema_at("host=slow.invalid"))
        return True

    answers = directory_calls.call_for_directories(inspect, [tmp_path / "hung", database])
    has_ended.set()
    assert answers == {database: True}


@pytest.mark.slow
def test_postgres_gets_every_address_with_its_name_and_port():
    address = look_up_hosts(schema_at("host=slow.invalid,twice.invalid,::1 port=1,2,3"))
    assert conninfo_to_dict(address.conninfo) == {
        "host": "twice.invalid,twice.invalid,::1",
        "hostaddr": "127.0.0.2,127.0.0.1,::1",
        "port": "2,2,3",
    }


@pytest.mark.parametrize("conninfo", ["host=/run/postgresql", "host=slow.invalid hostaddr=::1"])
def test_a_socket_or_a_given_address_is_not_looked_up(conninfo):
    assert look_up_hosts(schema_at(conninfo)).conninfo == conninfo


@pytest.mark.slow
async def test_a_directory_blames_a_lookup_that_outlasts_its_timeout():
    with pytest.raises(DirectoryDownError, match=BLAME):
        await LdapClient().run(directory_at("slow.invalid"), str, now_ms=0, seconds=TIMEOUT_SECONDS)


async def test_a_directory_is_reached_at_its_second_address():
    with socket.create_server((ADDRESSES[1], 0)) as listener:
        access = directory_at(f"twice.invalid:{listener.getsockname()[1]}")
        assert await LdapClient().run(access, lambda _: True, now_ms=0)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "make"), [("nats", nats.NatsSender), ("redis", RedisSender)])
async def test_a_sender_blames_a_lookup_that_outlasts_its_timeouts(monkeypatch, kind, make):
    monkeypatch.setattr(nats, "SEND_SECONDS", TIMEOUT_SECONDS)
    async with aclosing(make(target_at(kind, "slow.invalid:1"))) as sender:
        with pytest.raises(TargetDownError, match=BLAME):
            async with fail_after_waiting(TIMEOUT_SECONDS):
                await sender.send(MESSAGE, 0)


@pytest.mark.slow
async def test_kafka_blames_the_lookup_after_a_timeout(monkeypatch):
    monkeypatch.setattr(kafka, "SEND_SECONDS", TIMEOUT_SECONDS)
    access = target_at("kafka", "127.0.0.1:1")
    async with aclosing(kafka.KafkaSender(access)) as sender:
        # The library is written in C, and would ask the real name server.
        access.settings = target_at("kafka", "slow.invalid:1").settings
        with pytest.raises(TargetDownError, match=BLAME):
            await sender.send(MESSAGE, 0)
