"""Accounts, users, access keys and policies: their system registers, and a cache of them with leases."""
