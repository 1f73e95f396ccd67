"""What a node does for the Helm chart: it guards evictions, and takes its zone from its machine (ADR 114).

In each round, `guard` reads the `pods`, asks `verdicts` which of them the store can spare, and sets the labels by which
the disruption budgets select them. If the API server cannot be reached, `fence` closes the budget by readiness instead.
"""
