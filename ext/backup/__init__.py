"""The part of every node that `storectl migrate --whole-store` talks to (ADR 121)."""
