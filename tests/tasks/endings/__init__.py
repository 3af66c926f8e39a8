"""How a job ends: each kind of job, in each host, with each ending. `test_endings` runs the table.

rules     the table, and what the manual promises for each cell
driver    starts the hosts, ends their jobs, and reads the ledger
site/     the Django site that each host runs
"""
