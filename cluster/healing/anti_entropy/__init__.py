"""Anti-entropy: brings the rows of all drives of a partition to the same state.

Each drive keeps a list of its missing rows, and `missing_rows` works through it. Rows get onto that list in three ways:

- The drives that took a write keep a hint for each drive that missed it, and `missing_rows` delivers these hints.
- `scan` slowly compares all rows with the other drives, which finds those that have no hint. `schedule` decides when
  its next page is due, and `pages` reads and compares that page. `lone_rows` settles a row that only one drive has.
- If a drive has lost a page of its index, `lost_ranges` asks the other drives which keys were in it.

The scan also removes rows that are no longer needed, through `tombstones` and `closed_parts`. A new drive does not use
the list: `full_sync` copies all rows of its partitions to it before it may vote.
"""
