"""Forms the first layout, changes it step by step, and computes how many failures a layout tolerates.

A layout is never edited. A change is a pure function from one layout to that of the next epoch, and `agreement` puts
its result in force by a compare-and-set on a system register. A new drive, for example, gets its data like this:

1. `changes.drive_list` lists the drive, and `planning` asks the `planner` where the partitions should be.
2. The plan enters the layout as splits, and as a *learner* for each position that is to move.
3. `safe_steps` chooses the moves that may be next without lowering the fault tolerance.
4. `changes.handover` takes each move through its epochs, as the drives report that they have copied enough.

`cluster.healing.rebalance` drives these steps, and copies the data. `formation` makes the first layout, and `growth`
sizes the system set. `layout_drives` resolves the drives that a layout names to objects that accept requests. Only it
and `agreement` are not pure.

`tolerance` is the one computation of how many failures a layout survives. `remaining` applies it to the present state
of the drives, `stopping` to a planned stop, `index_disks` to shared disks, and `outcome` builds the expected layouts to
which plans apply it.
"""
