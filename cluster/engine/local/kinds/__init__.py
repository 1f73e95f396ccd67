"""What all kinds of a node's own drives share, and how an extension adds a kind (ADR 51)."""
