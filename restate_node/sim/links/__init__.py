"""The simulator `links`: a cluster under a lasting fault of its network.

`faults` chooses the fault, `run` calls all nodes while it lasts, and `checker` judges the answers.
"""
