"""What a node does for the Helm chart: it guards evictions, and takes its zone from its machine (ADR 114)."""
