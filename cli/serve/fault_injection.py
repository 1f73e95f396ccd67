"""Handles the admin operations that inject faults into a drive, the network or the clock of this node."""

from cli.serve.runtime import SystemRuntime
from cluster.admin.api.faults import InjectClockError, InjectDriveFault, InjectPartition
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError, NotFoundError
from cluster.engine.running_calls import InjectedDiskFault


async def _break_drive(context: AdminContext, request: InjectDriveFault) -> None:
    slots = context.node.slots
    drive = next((drive for drive in slots.by_id if drive.hex() == request.drive), None)
    if drive is None:
        raise NotFoundError(
            "drive", f"{request.drive} on this node: pass the state directory of the drive's node"
        )
    slots.pretend(drive, InjectedDiskFault(request.fault))


async def _partition(context: AdminContext, request: InjectPartition) -> None:
    if context.node.member is None:
        raise ConfigError("this node has no peers: there is nothing to cut it off from")
    context.node.member.transport.cut_off(is_cut_off=request.cut_off)


async def _shift_clock(context: AdminContext, request: InjectClockError) -> None:
    runtime = context.node.core.runtime
    assert isinstance(runtime, SystemRuntime)
    runtime.clock_error_ms = request.error_ms


FAULT_OPERATIONS = (
    AdminOperation(InjectDriveFault, _break_drive),
    AdminOperation(InjectPartition, _partition),
    AdminOperation(InjectClockError, _shift_clock),
)
