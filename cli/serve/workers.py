"""Runs a node as several worker processes: starts them, replaces those that die, and stops them together."""

import ctypes
import os
import shutil
import signal
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path

import trio

from cli.failures import exit_on_error
from cli.serve.capacity import usable_cores
from cli.serve.log import open_log
from cli.serve.machine import Machine, MonotonicClock, lengthen_time_slice
from cli.serve.node import serve
from cli.serve.only_process import open_port
from cli.serve.reloading import LiveConfig, defer_sighup
from cli.serve.team import Team, Worker, WorkerStage
from cluster.node.join.admission import StartOptions
from cluster.node.join.worker_parts import with_addresses
from cluster.node.join.workers import is_admitted, prepare_workers
from cluster.state.config import expand_drives
from cluster.state.directory import SOCKETS, StateFolder

_SIGNALS = frozenset({signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD})
_PR_SET_PDEATHSIG = 1  # <linux/prctl.h>
_FIRST_LOOK_SECONDS, _LOOK_SECONDS = 0.05, 1.0  # between two looks whether a worker may start
_PAUSE_SECONDS = 1.0  # before the next start of a worker that died while it started


def run_workers(settings: LiveConfig, options: StartOptions, state: Path, workers: int) -> int:
    """Runs the node until it is stopped. Returns its exit status. Raises ConfigError, OSError."""
    with_addresses(settings.current, workers - 1)  # refuses a port that has too few above it
    # The directory must be this user's alone. Since the last start, Kubernetes may have changed its mode or our user.
    shutil.rmtree(state / SOCKETS, ignore_errors=True)
    team = trio.run(_open_team, settings, options, state, workers)
    return _Supervisor(team, options).run()


async def _open_team(
    settings: LiveConfig, options: StartOptions, state: Path, workers: int
) -> Team:
    config = settings.current
    with open_log(as_json=config.log_format == "json", requests="none") as log:
        machine, listeners = Machine(log), await open_port(config.address)
        prepare = partial(prepare_workers, config, state, workers, options, machine)
        nodes = await machine.offload_io(prepare)
        return Team(settings, state, nodes, listeners)


class _Supervisor:
    """Has one process for each worker. It runs no other code and no thread, so that it can fork at any time."""

    def __init__(self, team: Team, options: StartOptions) -> None:
        self._team, self._options = team, options
        self._running: dict[int, int] = {}  # the worker of each process id
        self._is_stopping = False
        self._status = 0

    def run(self) -> int:
        """Runs the workers until all have ended. Returns the exit status of the node."""
        signals = _catch_signals()
        for worker in range(len(self._team.nodes)):
            self._start(worker)
        while self._running:
            number = os.read(signals, 1)[0]
            if number == signal.SIGCHLD:
                self._collect()
            elif number == signal.SIGHUP:
                self._reload()
            else:
                self._stop()
        return self._status

    def _start(self, worker: int, pause: float = 0.0) -> None:
        pid = _fork(partial(_work, self._options, Worker(self._team, worker), pause))
        self._running[pid] = worker

    def _reload(self) -> None:
        self._team.settings.reload()  # for workers that start later; the first worker logs the outcome
        for pid in self._running:
            os.kill(pid, signal.SIGHUP)

    def _stop(self) -> None:
        if not self._is_stopping:
            self._is_stopping = True
            self._team.stop()
        for pid in self._running:
            os.kill(pid, signal.SIGTERM)

    def _collect(self) -> None:
        """Takes note of the processes that have ended."""
        while self._running:
            pid, raw = os.waitpid(-1, os.WNOHANG)
            if not pid:
                return
            worker, status = self._running.pop(pid), os.waitstatus_to_exitcode(raw)
            had_started = self._team.stages[worker] == WorkerStage.SERVING
            self._team.stages[worker] = WorkerStage.STARTING
            if self._is_stopping:
                self._status = self._status or max(0, status)
            elif status > 0 and not had_started:
                self._status = status  # it has said why it cannot start
                self._stop()
            else:
                self._tell_of_death(worker, status)
                self._team.is_out[worker] = not had_started
                self._start(worker, 0.0 if had_started else _PAUSE_SECONDS)

    def _tell_of_death(self, worker: int, status: int) -> None:
        as_json = self._team.settings.current.log_format == "json"
        with open_log(as_json=as_json, requests="none", worker=worker) as log:
            reason = f"signal {-status}" if status < 0 else f"exit status {status}"
            log.line("worker_replaced", reason=reason)


def _work(options: StartOptions, worker: Worker, pause: float) -> None:
    if len(worker.team.nodes) > usable_cores():
        lengthen_time_slice()
    config = worker.config
    if worker.index:
        options = StartOptions()  # the first one forms the store, or joins one

    state, drives = StateFolder(Path(config.state)), expand_drives(config.drives)

    async def work() -> None:
        await trio.sleep(pause)
        look = _FIRST_LOOK_SECONDS
        while worker.index and not is_admitted(state, drives):  # the first may wait for other nodes
            await trio.sleep(look)
            look = min(2 * look, _LOOK_SECONDS)
        await serve(worker.team.settings, options, worker)

    with exit_on_error():
        trio.run(work, clock=MonotonicClock())


def _catch_signals() -> int:
    """Returns a pipe that gives the number of each signal.

    `sigwait` would miss those that another thread takes, and threads of the preparation may still be there.
    """
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    signal.set_wakeup_fd(writer)
    for number in _SIGNALS:
        signal.signal(number, lambda *_: None)
    return reader


def _fork(work: Callable[[], None]) -> int:
    """Runs `work` in a new process, which dies with this one. Returns its id."""
    parent = os.getpid()
    signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)  # until the child has its own handlers
    if pid := os.fork():
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
        return pid
    status = 1
    try:
        os.setpgid(0, 0)  # Ctrl-C reaches the first process alone, which stops all workers together
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        signal.set_wakeup_fd(-1)
        for number in _SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        defer_sighup()
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS - {signal.SIGHUP})
        if os.getppid() == parent:
            work()
            status = 0
    except SystemExit as end:
        status = end.code if isinstance(end.code, int) else 1
    except Exception:  # noqa: BLE001 - the process ends here, whatever it is
        traceback.print_exc()
    finally:
        os._exit(status)
