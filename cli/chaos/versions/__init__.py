"""Clients that change the versions of shared keys concurrently, and the check that their history is linearizable."""
