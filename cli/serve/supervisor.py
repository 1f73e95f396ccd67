"""The supervisor: the parent process of a node with gateways. It forks the storage process, and gateways on request.

A process with threads and an event loop cannot fork safely, and starting a new interpreter takes a second. The process
that the operator starts therefore does nothing but fork. That takes milliseconds, and all children run the same code
even if the package is upgraded in the meantime. The supervisor forwards signals to the storage process, and exits with
it. If the supervisor is killed, the kernel kills its children.
"""

import ctypes
import os
import selectors
import signal
import socket
import struct
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

# The process names shown by top and ps, at most 15 bytes each.
STORAGE_NAME = "storectl-store"
GATEWAY_NAME = "storectl-gw"
_SIGNALS = frozenset({signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD})
_PR_SET_PDEATHSIG = 1  # <linux/prctl.h>
_PR_SET_NAME = 15
_MAX_SOCKETS = 253  # per message: Linux's SCM_MAX_FD
START_GATEWAY = struct.Struct("H")  # the gateway's number; its sockets are attached
# Its number, its exit status or negated signal, and the errno if it could not even be forked.
GATEWAY_EXIT = struct.Struct("HhH")


def find_children(node: int) -> dict[str, int]:
    """Finds the storage process and the gateways of the node with this process id, by name. Raises OSError."""
    children = {}
    for pid in Path(f"/proc/{node}/task/{node}/children").read_text().split():
        with suppress(OSError):  # it has just ended
            children[Path(f"/proc/{pid}/comm").read_text().strip()] = int(pid)
    return children


def describe_exit(status: int) -> str:
    """Describes a result of os.waitstatus_to_exitcode."""
    return f"signal {-status}" if status < 0 else f"exit status {status}"


def supervise(
    run_storage: Callable[[socket.socket], None],
    run_gateway: Callable[[int, list[socket.socket]], None],
    handed_over: Sequence[socket.socket] = (),
) -> int:
    """Runs a node until its storage process and all its gateways have ended.

    Args:
        run_storage: Runs in the storage process, with the socket for START_GATEWAY and GATEWAY_EXIT messages.
        run_gateway: Runs in each gateway, with its number and the sockets that the storage process has sent.
        handed_over: Sockets that only the storage process keeps, so that their port closes when it closes them.

    Returns:
        The exit status of the storage process, or the negated number of the signal that has killed it.
    """
    signals = _catch_signals()
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        storage = _fork(STORAGE_NAME, partial(run_storage, theirs))
    for sock in handed_over:
        sock.close()
    gateways: dict[int, int] = {}  # the number of each, by process id
    with selectors.PollSelector() as selector:
        for source in (signals, ours):
            selector.register(source, selectors.EVENT_READ)
        while True:
            for key, _ in selector.select():
                if key.fileobj is ours:
                    if not _start_gateway(ours, gateways, run_gateway):
                        selector.unregister(ours)
                    continue
                signal_number = os.read(signals, 1)[0]
                if signal_number != signal.SIGCHLD:
                    os.kill(storage, signal_number)
                    continue
                status = _reap(storage, gateways, ours)
                if status is not None:
                    for pid in gateways:
                        os.kill(pid, signal.SIGKILL)
                        os.waitpid(pid, 0)
                    return status


def _start_gateway(
    requests: socket.socket,
    gateways: dict[int, int],
    run: Callable[[int, list[socket.socket]], None],
) -> bool:
    """Serves one request of the storage process. Returns False if it has closed the connection."""
    try:
        message, fds, _, _ = socket.recv_fds(requests, START_GATEWAY.size, _MAX_SOCKETS)
    except ConnectionError:
        return False
    if not message:
        return False
    (number,) = START_GATEWAY.unpack(message)
    sockets = [socket.socket(fileno=fd) for fd in fds]
    for pid, former in gateways.items():
        if former == number:
            os.kill(pid, signal.SIGKILL)
    try:
        gateways[_fork(f"{GATEWAY_NAME}{number}", partial(run, number, sockets))] = number
    except OSError as error:  # the storage process sees the sockets close, and retries
        _report_exit(requests, number, fork_errno=error.errno or 0)
    for sock in sockets:
        sock.close()
    return True


def _reap(storage: int, gateways: dict[int, int], reports: socket.socket) -> int | None:
    """Reaps the children that have exited. Returns the status of the storage process if it is one of them."""
    while True:
        pid, wait_status = os.waitpid(-1, os.WNOHANG)
        if pid == 0:
            return None
        status = os.waitstatus_to_exitcode(wait_status)
        if pid == storage:
            return status
        if pid in gateways:
            _report_exit(reports, gateways.pop(pid), status=status)


def _report_exit(
    reports: socket.socket, number: int, *, status: int = 0, fork_errno: int = 0
) -> None:
    with suppress(OSError):  # the report is only used for logging
        reports.send(GATEWAY_EXIT.pack(number, status, fork_errno), socket.MSG_DONTWAIT)


def _catch_signals() -> int:
    """Returns a pipe from which the number of each signal can be read, whichever thread received it."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    signal.set_wakeup_fd(writer)
    for number in _SIGNALS:
        signal.signal(number, lambda *_: None)
    return reader


def _fork(name: str, work: Callable[[], None]) -> int:
    """Runs `work` in a new process, which dies with this one. Returns its id. Raises OSError."""
    parent = os.getpid()
    signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)  # until the child has its own handlers
    try:
        pid = os.fork()
        if not pid:
            status = 1
            try:
                status = _run_child(name, work, parent)
            finally:
                os._exit(status)  # the child must never return into the parent's loop
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
    return pid


def _run_child(name: str, work: Callable[[], None], parent: int) -> int:
    try:
        libc = ctypes.CDLL(None)
        libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        libc.prctl(_PR_SET_NAME, name.encode())
        signal.set_wakeup_fd(-1)
        # SIGHUP stays blocked until the child is ready to handle it.
        for number in _SIGNALS - {signal.SIGHUP}:
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS - {signal.SIGHUP})
        if os.getppid() == parent:
            work()
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else 1
    except Exception:  # noqa: BLE001 - the process ends here, whatever it is
        traceback.print_exc()
        return 1
    return 0
