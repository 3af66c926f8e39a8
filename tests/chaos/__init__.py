"""`make chaos`: real processes under a checked load, with one fault after the other.

    plan ─▶ faults ─▶ cluster (processes, each behind a relay) ◀─ load ─▶ ledger
                         └─▶ redundancy: is the cluster complete again?

`run` puts these together. It needs Linux, and no privileges.
"""
