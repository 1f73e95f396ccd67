"""Tests the notifications that systemd gets from a node that does not become ready."""

import socket

import trio

from cli.serve.systemd import ServiceManager


async def test_a_node_that_waits_counts_as_started_before_systemd_gives_up(autojump_clock):
    async def readiness():
        return trio.current_time() > 200, "ready" if trio.current_time() > 200 else "waiting"

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as systemd:
        systemd.bind("")  # the kernel chooses an abstract address
        manager = ServiceManager({"NOTIFY_SOCKET": "@" + systemd.getsockname()[1:].decode()})
        async with trio.open_nursery() as nursery:
            nursery.start_soon(manager.follow, readiness)
            await trio.sleep(89)
            assert systemd.recv(100) == b"STATUS=waiting"
            assert systemd.recv(100) == b"READY=1\nSTATUS=waiting"
            await trio.sleep(120)
            assert systemd.recv(100) == b"STATUS=ready"
            nursery.cancel_scope.cancel()
