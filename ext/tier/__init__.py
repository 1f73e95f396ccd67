"""The cold tier: storage classes whose data is kept in a bucket of a remote, with transitions and restores."""
