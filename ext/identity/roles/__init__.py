"""Roles: the admin operations on them, and how they are assumed (ADR 72)."""
