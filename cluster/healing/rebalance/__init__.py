"""Rebalancing: decides which positions move to other drives, and carries these changes out.

The nodes coordinate only through the layout. Each step is a compare-and-set that begins a new epoch, and
cluster.topology.changes defines when it is safe. When a drive is added or retired, this happens:

0. A new node is first admitted by cluster.node.join.member, which adds it to the layout as a member without drives.
   The node then reports its drives.
1. The `rebalancer`, on the first reachable node, lists a new drive with the size that `inventory` has measured. It then
   runs the planner, which names a learner for each position that should move.
2. `next_steps` chooses a wave of these moves, and the rebalancer begins a handover for each. An ACCEPT now also
   needs a majority with the learner in the position, but reads and new shards still go to the old drive.
3. `layout_changes.LayoutChanger`, on the learner's node, copies the existing rows and switches the position to the
   learner. The rebalancer finishes the handover once enough drives have adopted that epoch.
4. The rows have filled the new drive's repair queue, so cluster.healing.repair copies the shards, and finally marks the
   position as complete. Only then does the old drive delete its data.

A dead drive cannot hand anything over. `absences` decides when it has been away for too long, and `removal` whether the
other drives can replace it. Its positions are then given to new drives all at once. These copy the rows from a read
quorum before they vote, and their shards are rebuilt from parity.

`code_changes` takes a change of the erasure code through its steps on behalf of the rebalancer. `system_spreading`
spreads the system set over more machines, and `progress` publishes how far the moves have come.
"""
