"""Extensions: optional parts of a node, found by Python entry points and loaded only when they are enabled."""
