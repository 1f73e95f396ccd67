"""Confines the cluster, so that it can change no cgroup, kernel setting or network of the host."""

import os
import socket
from pathlib import Path

from tests.support.kubernetes.programs import run

UNSHARE = (
    "unshare", "--net", "--mount", "--pid", "--uts", "--ipc", "--kill-child", "--mount-proc", "catatonit", "--",
)  # fmt: skip
GATEWAY = "10.244.0.1"  # the address of the control plane, of DNS and of all kubelets
POD_NETWORK, SERVICE_NETWORK = "10.244.0.0/16", "10.96.0.0/16"
# A kubelet insists on these values. It is shown ordinary files, and the kernel keeps its own.
_EXPECTED_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}


def confine() -> None:
    """Sets up the namespaces of UNSHARE, in which this process must have been started."""
    is_inside = os.getppid() == 1 and not run("ip route")
    assert is_inside, "these tests need their own namespaces: run `make kubernetes`"
    socket.sethostname("rig")
    run("mount -t tmpfs none /run")
    _protect_kernel()
    _create_network()


def _protect_kernel() -> None:
    """Makes /sys and /proc/sys read-only, except for the settings of this network namespace."""
    run("""
        mount --bind /proc/sys/net /proc/sys/net
        mount --rbind /proc/sys /proc/sys
        for point in /proc/sys $(findmnt --submounts --raw --noheadings --output TARGET /sys); do
            mount -o remount,bind,ro $point
        done
    """)
    for name, value in _EXPECTED_SETTINGS.items():
        shown = Path("/run", name.replace("/", "."))
        shown.write_text(f"{value}\n")
        run(f"mount --bind -o ro {shown} /proc/sys/{name}")
    run("mount --mkdir --rbind /proc/sys /run/settings")  # for the /proc of each machine
    if Path("/sys/fs/cgroup/unified").is_mount():  # crun refuses a mix of cgroup v1 and v2
        run("mount -t tmpfs -o ro none /sys/fs/cgroup/unified")


def _create_network() -> None:
    """Creates the bridge of all pods. It has no route to the outside."""
    run(f"""
        mount --mkdir -t sysfs -o ro none /run/sys
        for devices in class/net devices/virtual/net; do mount --bind -o ro /run/sys/$devices /sys/$devices; done
        ip link set lo up
        ip link add cni0 address 02:00:00:00:00:01 type bridge
        ip address add {GATEWAY}/16 dev cni0
        ip link set cni0 up promisc on
        ip route add {SERVICE_NETWORK} dev cni0
        sysctl net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
    """)
