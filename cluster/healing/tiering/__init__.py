"""The cold tier: moves the data of versions to other servers and back, and deletes copies that are not needed."""
