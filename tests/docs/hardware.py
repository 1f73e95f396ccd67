"""The text of the guide to hardware, with the figures that `storectl doctor` uses."""

from ext.doctor import hardware as figures

_ROWS = 10_000_000 * 12
_CACHE_GB = _ROWS * figures.CACHE_BYTES_PER_ROW / 1e9
_WEAR = "\n".join(
    f"| {kind} | {kib} KiB | {figures.estimate_wear(kind):.0f} TB |"
    for kind, kib in figures.SMALL_PUT_KIB.items()
)
_REBUILDS = "\n".join(
    f"| {size} | {rate:g} MB/s | {figures.estimate_rebuild(4e12, size)} | {figures.estimate_rebuild(16e12, size)} |"
    for size, rate in figures.REBUILD_MB_PER_SECOND.items()
)

GUIDE = f"""\
**The disks behind these figures were [modelled](../performance.md#model-disks)**, with real but nearly empty file
systems, six drives and the code 4+2. Use them to plan, and expect a full disk to be slower.
[`storectl doctor`](../how-to/troubleshooting.md) applies them to your nodes.

## Cores

Each node has one storage process, which takes part in every write, and which Python limits to about one core. Three
nodes can therefore keep only two to seven cores each busy with writes, the more the larger the objects are. A larger
machine [runs several nodes](../how-to/several-nodes-on-a-machine.md), each with drives of its own.

Plan **one node for every four cores, but at most one for each SSD or for every four hard disks**. Eight cores for each
suffice if the store mostly serves reads or large objects. Divide the cores among the nodes with `node.workers`.

| Cores | Drives | Nodes | `node.workers` |
|---:|---|---:|---:|
| up to 7 | any | 1 | the default |
| 8 | 2 SSDs, or 8 hard disks | 2 | 4 |
| 16 | 4 hard disks | 1 | the default |
| 16 | 12 hard disks | 3 | 5 |
| 16 | 4 SSDs | 4 | 4 |
| 32 | 4 SSDs | 4 | 8 |
| 32 | 8 SSDs | 8 | 4 |

These numbers are computed from CPU times on two cores. No larger machine was run. Every further node also costs memory
and messages, so split a running store only when its storage processes are the limit. That is the case when
`storectl_storage_process_cpu_seconds_total` rises by more than {figures.STORAGE_LOAD_LIMIT} a second.
`storectl doctor` then warns, and so does [an alert](../how-to/alerts.md#storectlstorageprocessbusy).

A running store [is split](../how-to/several-nodes-on-a-machine.md#split-a-running-store) without downtime.

## Disks and file systems

Give each drive a disk of its own, without RAID. Avoid shingled (SMR) disks, network file systems, and mount options
that turn write barriers off.

{figures.FILE_SYSTEM_ADVICE}

## Memory

A lookup on a hard disk takes two reads while the upper levels of the index stay in the page cache. That needs
**{figures.CACHE_BYTES_PER_ROW} MB for each million rows on each drive**. An object has a row on each of its k + m drives, so with 4+2 a million
objects need {6 * figures.CACHE_BYTES_PER_ROW} MB in the whole store.

These pages should take at most {figures.CACHE_SHARE:.0%} of a node's memory. Twelve drives with ten million rows each need {_CACHE_GB:g} GB for them,
and so at least {_CACHE_GB / figures.CACHE_SHARE:g} GB of memory. [Indexes on SSDs](../how-to/index-on-ssd.md) do not count.

## SSDs

Every write waits for a flush, so choose SSDs with power-loss protection. An index also holds objects of up to 4 KiB,
and shards of up to 16 KiB, or 64 KiB in a cluster. A store of small objects is therefore mostly index.

| File system | Written to each index for a PUT of 4 KiB | In a year, at {figures.PUTS_PER_SECOND} such PUTs a second |
|---|---:|---:|
{_WEAR}

Multiply that by the indexes on an SSD, and compare it with the rated endurance (TBW). Concurrent PUTs share commits and
write less, and PUTs that are seconds apart write about 60 % more. The SSD's own write amplification is not included.
SSDs under the same load wear out together, so watch their SMART data.

## Rebuild times

| Size of the objects | Rate of one hard disk | 4 TB | 16 TB |
|---|---:|---:|---:|
{_REBUILDS}

The times are extrapolated from short runs on one node. Three nodes that shared two cores took twice as long, and a full
load makes them four times as long. The store has one parity shard less meanwhile, so
use at least two with hard disks."""
