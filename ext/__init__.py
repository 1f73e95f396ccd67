"""Extensions, which add features to a node. ext.loading lists the built-in ones; others have entry points."""
