"""The simulator: real nodes on simulated machines, in an order that a seed decides. `run` is one
run, and `world` its cluster.

    workloads/  what clients do
    operators/  what operators do
    faults/     what goes wrong
    probes/     what clients cannot see
    history/    all that was observed
    checkers/   one invariant each, judged from the history
    mutants/    deliberate bugs that the checkers must find
"""
