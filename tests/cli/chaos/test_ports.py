"""The ports of a chaos run stay reserved while no node listens there."""

import socket

from cli.chaos.cluster import reserve_ports


def test_a_reserved_port_is_chosen_once_and_a_node_can_listen_there():
    (port,) = reserve_ports(1)
    for _ in range(2):
        socket.create_server(("127.0.0.1", port)).close()
        assert port not in reserve_ports(1)
