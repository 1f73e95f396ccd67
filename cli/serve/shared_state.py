"""Decides how many processes a node may have, and creates their shared memory (ADR 24)."""

import mmap

import attrs

from cli.serve.runtime import boot_time_ns
from cluster.base.capacity import REQUIRED_BYTES, fitting_workers, memory_bytes, usable_cores
from cluster.base.errors import ConfigError
from cluster.metadata.write_locks import ProcessLocks
from cluster.objects.write_counts import COUNTER_BYTES
from cluster.state.config import BUFFERS_MIB, MIN_BUFFERS_MIB, Config
from s3.http.connection_counts import ConnectionCounts
from s3.http.rate_limits import RateTable

_PORT_BYTES = 2
_BUFFER_SHARE = 1 / 8  # slow uploads can take as much again


class SharedState:
    """The state that all processes of a node inherit. The storage process is number 0, and gateways count from 1."""

    def __init__(self, workers: int) -> None:
        """`workers` is the most processes that the node may run: the storage process and its gateways."""
        self.workers = workers
        self.gateways = workers - 1
        self.worker_bytes = memory_bytes() // workers
        self._default_buffer_mib = fit_buffers(self.worker_bytes)
        # All processes share one steady clock, so that a gateway that starts while the wall clock is wrong does not
        # carry the error into ballots.
        self.boot_ns = boot_time_ns()
        self.write_counters = mmap.mmap(-1, COUNTER_BYTES)
        # The one element is 0 until the admin listener is open, whose port may be any free one.
        self.admin_port = memoryview(mmap.mmap(-1, _PORT_BYTES)).cast("H")
        self.write_locks = ProcessLocks() if self.gateways else None
        self.connections = ConnectionCounts(workers)
        self.address_rates = RateTable()
        self.key_rates = RateTable()
        self.bucket_rates = RateTable()

    def for_process(self, config: Config) -> Config:
        """Returns the settings of one process, which gets an equal share of the node's buffers."""
        share_mib = config.buffer_mib // self.workers
        return attrs.evolve(config, buffer_mib=share_mib or self._default_buffer_mib)


def choose_workers(config: Config) -> int:
    """Returns `node.workers`, or by default what suits the cores, the memory and `memory.buffer_mib`.

    Raises ConfigError for a number that needs more memory than the node may use.
    """
    memory = memory_bytes()
    workers = config.workers
    budget = config.buffer_mib
    if not workers:
        workers = fitting_workers(usable_cores(), memory)
        while 0 < budget < workers * MIN_BUFFERS_MIB:
            workers -= 1
    elif workers > 1 and workers * REQUIRED_BYTES > memory:
        raise ConfigError(
            f"node.workers: {workers} workers need {workers * REQUIRED_BYTES >> 20} MiB of memory, and this node may "
            f"use {memory >> 20} MiB"
        )
    elif 0 < budget < workers * MIN_BUFFERS_MIB:
        raise ConfigError(
            f"memory.buffer_mib: {workers} workers need at least {workers * MIN_BUFFERS_MIB} MiB, not {budget}"
        )
    return workers


def fit_buffers(worker_bytes: int) -> int:
    """Returns the default size in MiB of the buffers of a process that may use so much memory."""
    share_mib = int(worker_bytes * _BUFFER_SHARE) >> 20
    return max(MIN_BUFFERS_MIB, min(share_mib, BUFFERS_MIB))
