"""The free space of a drive.

`free_space` decides whether a write fits. Space returns through `garbage`, which deletes replaced shards, and through
`free_pages`, which gives the unused pages of the index back. The `ballast` is the last reserve, so that deletes work.
"""
