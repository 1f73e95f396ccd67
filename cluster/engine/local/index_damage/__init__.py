"""Detects damage to the index of a drive in a directory, and recovers from it.

docs/design/index-damage.md has the table of all decisions. There are two sources of lost rows. A store of several
drives cuts the damaged page out, and gets its rows from the other drives (`pages/`). A store of one drive rebuilds the
whole index from a second form of it (`journal/`).

When a drive opens, `DriveDirectory` runs these steps in order:

1. `journal.opening` examines the closed index, and replaces it if it is damaged, or if `copied_index` shows that it was
   copied while it was in use. It does nothing for a drive without a journal.
2. `log_check` verifies the write-ahead log, because SQLite would silently drop all commits after a damaged frame.
3. `verification` reads the whole index from the disk, but only if the drive returns after a fault.

While the drive serves, every read and commit runs through `pages.repair`, which cuts out a damaged page and repeats the
work. `tree_scrub` lets the scrubber find the pages that no request reads. `recovery` then waits until the lost rows are
back, and only then has the bad sector overwritten. `journal_tasks` syncs and rewrites the journal. These three reach
the open index through `directory_interface`.

If none of this helps, the drive leaves service, and is renewed with an empty index. `former_indexes` keeps the old one
until the other drives have supplied its content.

The checks that PostgreSQL shares, and the record of what is lost, are in `cluster.engine.index`: see `check`,
`key_order` and `losses`.
"""
