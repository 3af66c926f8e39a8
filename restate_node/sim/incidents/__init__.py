"""Faults that hit all nodes alike, as the clients of a load balancer see them.

`faults` has the incidents, `run` counts failed calls and repeated steps during one of them, and
`comparison` judges the counts with and without each of `sim.mutants.automation`.
"""
