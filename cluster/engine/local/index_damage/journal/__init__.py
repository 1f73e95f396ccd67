"""The journal of a store of one drive: a second form of its index, in a file that is only appended to (ADR 110).

`writer` appends each commit in the format of `entries`, and rewrites the file when it has grown, or when `retention`
says that deleted data must leave it. `scrub` verifies the file.

When the drive opens, `opening` gathers the evidence, including its `copy_kind`. `choice` decides whether the index can
be trusted, and `replay` builds a new one if it cannot. If the drive is a copy of a running store, `copied_shards` finds
the versions whose files the copy lacks, and `fallback` replaces them by the predecessors that `former_versions` has
noted in the journal.
"""
