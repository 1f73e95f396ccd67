"""Network namespaces that end with the program that has made them, however it ends."""

import contextlib
import os
import socket
import subprocess
import sys

ADDRESS = "198.18.0.1"  # of the range for benchmarks (RFC 2544)
MTU = 1500  # that of an ordinary network; on loopback, QUIC would send datagrams of 16,000 bytes


class NetworkNamespace:
    """A namespace for other processes. The command `wrapper` runs the rest of its line in it."""

    def __init__(self) -> None:
        # A namespace lives as long as a process in it, and this one ends when its input is closed.
        self._holder = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", "echo; exec cat"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self.pid = self._holder.pid
        self.wrapper = "nsenter", f"--net=/proc/{self.pid}/ns/net", "--"
        if not self._holder.stdout.readline():
            self.close()
            raise OSError("`unshare --net` fails")

    def close(self) -> None:
        """Lets the namespace end with its last process."""
        self._holder.communicate()


def enter_network_namespace():
    """Restarts this program in a network namespace that has ADDRESS and MTU, unless the address is there already.

    The nodes of a MinIO cluster refuse loopback addresses. The namespace ends with the program, and needs no root.
    """
    with socket.socket() as probe, contextlib.suppress(OSError):
        probe.bind((ADDRESS, 0))
        return
    script = f'PATH=$PATH:/usr/sbin; ip link set lo mtu {MTU} up && ip address add {ADDRESS}/32 dev lo && exec "$@"'
    as_root = ["--map-root-user"] if os.geteuid() else []
    command = ["sh", "-c", script, "sh", sys.executable, *sys.orig_argv[1:]]
    os.execvp("unshare", ["unshare", "--net", *as_root, *command])
