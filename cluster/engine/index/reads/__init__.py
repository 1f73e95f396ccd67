"""The SQL that reads an index. `queries` has the lookups and listings, and uses `scans` and `backlog` for bulk reads.

`pages` has the paginated queries of healing.
"""
