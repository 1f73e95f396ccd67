"""Describes where a peer can be reached."""


def place(cluster, node):
    host, port = cluster.addresses[node].split(":")
    return host, int(port)
