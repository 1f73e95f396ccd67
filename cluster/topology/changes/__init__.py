"""Layout changes, as pure functions that return the layout of the next epoch or raise an error with advice.

A change of the drives that vote takes several epochs, and each step needs evidence from the drives. `positions`
replaces a dead drive, `handover` moves a position between working drives, `resize` changes the number of a partition's
positions for `code`, and `system_set` moves the system registers. The last three use joint consensus, for which read
`system_set` first. `floors` passes on the promises of the drives that leave. A function that is named by a participle,
such as `activated`, returns a single position or partition, so that many can take a step in one epoch.

`members`, `drive_list` and `revocation` change no voters. `stalls` finds the changes that cannot end, and only
`forced_recovery`, followed by `refilling`, goes on without a quorum. All errors are in `refusals`.
"""
